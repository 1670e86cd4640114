//! Access grants: the tokens of clients, and the rules of their holders. They are part of the cluster map, so every
//! node knows them.
use crate::{
    CLUSTER_TOPIC,
    error::LogError,
    log::Log,
    partition::Consistency,
    world::{Timestamp, World},
};
use corduroy_proto::v1::{AccessChanged, AccessGranted, AccessRevoked, cluster_event::Event};
use std::collections::BTreeMap;

/// Lets the holder of a token use the cluster. The log stores grants and does not check them: that is up to the servers
/// for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessGrant {
    /// Name of the holder.
    pub name: String,
    /// Hash of the token. The token itself is not stored.
    pub token_hash: [u8; 32],
    /// What the holder may do.
    pub rules: Vec<String>,
    /// Log time at which the grant expires. `None`: never.
    pub expires: Option<Timestamp>,
}

impl From<AccessGrant> for AccessGranted {
    fn from(AccessGrant { name, token_hash, rules, expires }: AccessGrant) -> Self {
        AccessGranted { name, token_hash: token_hash.to_vec().into(), rules, expires: expires.map(|expires| expires.0) }
    }
}

/// The grants of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccessGrants {
    by_name: BTreeMap<String, AccessGrant>,
    /// The name of each grant by its token, because every request is looked up.
    names: BTreeMap<[u8; 32], String>,
}

impl AccessGrants {
    /// Adds a grant, unless another one has its name or its token.
    pub(crate) fn grant(&mut self, AccessGranted { name, token_hash, rules, expires }: AccessGranted) {
        let Ok(token_hash) = <[u8; 32]>::try_from(&token_hash[..]) else { return };
        if self.by_name.contains_key(&name) || self.names.contains_key(&token_hash) {
            return;
        }
        self.names.insert(token_hash, name.clone());
        let grant = AccessGrant { name: name.clone(), token_hash, rules, expires: expires.map(Timestamp) };
        self.by_name.insert(name, grant);
    }

    /// Replaces the rules of the grant with this name.
    pub(crate) fn change(&mut self, name: &str, rules: Vec<String>) {
        if let Some(grant) = self.by_name.get_mut(name) {
            grant.rules = rules;
        }
    }

    /// Removes the grant with this name.
    pub(crate) fn revoke(&mut self, name: &str) {
        if let Some(grant) = self.by_name.remove(name) {
            self.names.remove(&grant.token_hash);
        }
    }

    /// All grants, sorted by name.
    pub(crate) fn all(&self) -> Vec<AccessGrant> {
        self.by_name.values().cloned().collect()
    }

    /// The grant with this name.
    pub(crate) fn named(&self, name: &str) -> Option<&AccessGrant> {
        self.by_name.get(name)
    }

    /// The grant whose token has this hash.
    pub(crate) fn of_token(&self, hash: &[u8; 32]) -> Option<&AccessGrant> {
        self.named(self.names.get(hash)?)
    }
}

impl<W: World> Log<W> {
    /// All access grants that this node knows, sorted by name. They include expired ones.
    pub fn access_grants(&self) -> Vec<AccessGrant> {
        self.controller().map.get().access.all()
    }

    /// The access grant with this name.
    pub fn access_grant(&self, name: &str) -> Option<AccessGrant> {
        self.controller().map.get().access.named(name).cloned()
    }

    /// The access grant whose token has this hash.
    pub fn access_grant_of_token(&self, hash: &[u8; 32]) -> Option<AccessGrant> {
        self.controller().map.get().access.of_token(hash).cloned()
    }

    /// Creates an access grant. This and the other changes work on any node, and return when this node knows them.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if there is a grant with this name; [`LogError::Unavailable`] if a majority of the nodes
    /// cannot be reached; [`LogError::UnknownOutcome`].
    pub async fn grant_access(&self, grant: AccessGrant) -> Result<(), LogError> {
        let (name, token_hash) = (grant.name.clone(), grant.token_hash);
        self.change_map(Event::AccessGranted(grant.into())).await?;
        match self.access_grant(&name) {
            Some(known) if known.token_hash != token_hash => {
                Err(LogError::Invalid(format!("the name {name:?} is in use: revoke its access first")))
            }
            _ => Ok(()),
        }
    }

    /// Replaces the rules of an access grant. `false`: there is none with this name.
    ///
    /// # Errors
    /// [`LogError::Unavailable`], [`LogError::UnknownOutcome`].
    pub async fn change_access(&self, name: &str, rules: Vec<String>) -> Result<bool, LogError> {
        self.change_map(Event::AccessChanged(AccessChanged { name: name.into(), rules })).await?;
        Ok(self.access_grant(name).is_some())
    }

    /// Revokes an access grant. `false`: there was none with this name.
    ///
    /// # Errors
    /// As [`Log::change_access`].
    pub async fn revoke_access(&self, name: &str) -> Result<bool, LogError> {
        // Another node may have created the grant just now.
        self.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await?;
        let existed = self.access_grant(name).is_some();
        if existed {
            self.change_map(Event::AccessRevoked(AccessRevoked { name: name.into() })).await?;
        }
        Ok(existed)
    }

    /// Appends an event to the cluster map, and waits until this node has applied it.
    pub(crate) async fn change_map(&self, event: Event) -> Result<(), LogError> {
        self.controller().propose(event).await
    }

    /// Resolves after the next change of the cluster map, counted from this call and not from the first poll. To miss
    /// no change, call it before you look at the grants.
    pub fn access_changed(&self) -> impl Future<Output = ()> + Send {
        self.controller().map.changed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Sim, SimCluster, SimWorld};

    fn grant(name: &str, token: u8, rule: &str) -> AccessGrant {
        AccessGrant { name: name.into(), token_hash: [token; 32], rules: vec![rule.into()], expires: None }
    }

    #[test]
    fn grant_is_found_by_its_token_until_it_is_revoked() {
        let mut grants = AccessGrants::default();
        grants.grant(grant("billing", 1, "read:orders").into());
        grants.change("billing", vec!["metrics".into()]);
        assert_eq!(grants.of_token(&[1; 32]), Some(&grant("billing", 1, "metrics")));
        grants.revoke("billing");
        grants.change("billing", vec!["admin".into()]);
        assert_eq!((grants.of_token(&[1; 32]), grants.named("billing")), (None, None));
        grants.grant(grant("billing", 2, "metrics").into());
        assert_eq!(grants.of_token(&[1; 32]), None, "the revoked token is valid again");
    }

    #[test]
    fn grant_with_a_used_name_or_token_is_ignored() {
        let mut grants = AccessGrants::default();
        grants.grant(grant("ada", 1, "admin").into());
        grants.grant(grant("ada", 2, "metrics").into());
        grants.grant(grant("eve", 1, "metrics").into());
        grants.grant(AccessGranted { name: "bob".into(), ..AccessGranted::default() });
        assert_eq!(grants.all(), [grant("ada", 1, "admin")]);
        assert_eq!(grants.of_token(&[2; 32]), None);
    }

    #[test]
    fn access_changes_on_any_node_see_earlier_ones() {
        let sim = Sim::seed(0);
        sim.run(async {
            let cluster = SimCluster::new(&sim, 3);
            cluster.start().await;
            let create = |node, token| {
                cluster.on(node, async move |log: Log<SimWorld>| log.grant_access(grant("ada", token, "admin")).await)
            };
            assert_eq!(create(1, 1).await.expect("the node runs"), Ok(()));
            let refused = create(2, 2).await.expect("the node runs");
            assert!(
                matches!(&refused, Err(LogError::Invalid(why)) if why.contains("\"ada\" is in use")),
                "{refused:?}"
            );
            for (node, exists) in [(3, true), (1, false)] {
                let revoke = async |log: Log<SimWorld>| log.revoke_access("ada").await;
                assert_eq!(cluster.on(node, revoke).await.expect("the node runs"), Ok(exists));
                let change = async |log: Log<SimWorld>| log.change_access("ada", vec!["metrics".into()]).await;
                assert_eq!(cluster.on(2, change).await.expect("the node runs"), Ok(false), "it was revoked");
            }
        });
    }
}
