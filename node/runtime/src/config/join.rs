//! Validates the settings of a node that joins a running cluster.
use super::{
    ADMIN_PORT, ConfigError, GRPC_PORT, HTTP_PORT, JoinConfig, Listen, PEER_PORT, SettingsReader,
    flags::NodeEntry,
    validate::{all_interfaces, is_loopback, split_address},
};

/// A loopback address with port 0, which stands for a port that the node chooses when it joins.
const CHOSEN: &str = "127.0.0.1:0";

impl SettingsReader {
    /// The members through which this node joins a cluster. `None`: this node is in the list of nodes.
    pub(super) fn join(&self) -> Result<Option<JoinConfig>, ConfigError> {
        // An environment variable that is set to nothing gives an empty text, which counts as not set.
        let contacts: Vec<String> =
            self.flags.join.iter().flatten().filter(|contact| !contact.is_empty()).cloned().collect();
        let own = self.flags.address.as_ref().filter(|address| !address.is_empty());
        if contacts.is_empty() {
            let problem =
                "is only for a node that joins a running cluster: set join (--join), too, or omit this setting";
            return own.map_or(Ok(None), |address| Err(self.wrong("address", format!("{address:?}"), problem)));
        }

        if let Some(id) = self.flags.node_id.filter(|id| *id != 0) {
            let problem = "a node that joins a running cluster (--join) gets its id from there: omit this setting";
            return Err(self.wrong("node_id", id, problem));
        }
        // A list of nodes is accepted only from a configuration file, because all nodes may share that file.
        if self.is_set("nodes") && self.file_of("nodes").is_none() {
            return Err(self.wrong(
                "nodes",
                "[...]",
                "a node that joins a running cluster (--join) gets the list from there: omit --peers",
            ));
        }

        for contact in &contacts {
            self.check_address("join", contact)?;
        }
        own.map_or(Ok(()), |address| self.check_address("address", address))?;
        Ok(Some(JoinConfig { contacts }))
    }

    /// The entry of a node that has not joined yet. Its peer address is empty unless it is configured.
    pub(super) fn newcomer(&self) -> NodeEntry {
        let grpc = String::new();
        let http = String::new();
        let admin = String::new();
        NodeEntry { id: 0, peer: self.flags.address.clone().unwrap_or_default(), grpc, http, admin, services: None }
    }

    /// The addresses on which a joining node listens. Port 0: the node chooses a port when it joins.
    pub(super) fn listen_newcomer(&mut self, own: &NodeEntry, join: &JoinConfig) -> Result<Listen, ConfigError> {
        let reached = if own.peer.is_empty() { &join.contacts[0] } else { &own.peer };
        if self.is_insecure() || is_loopback(reached) {
            let peer = if own.peer.is_empty() { CHOSEN } else { &own.peer };
            return self.listen_or([CHOSEN, CHOSEN, peer, CHOSEN].map(str::to_owned));
        }

        let all = all_interfaces(reached);
        let peer = split_address(&own.peer).map_or(PEER_PORT, |(_, port)| port);
        self.listen_or([HTTP_PORT, GRPC_PORT, peer, ADMIN_PORT].map(|port| format!("{all}:{port}")))
    }
}
