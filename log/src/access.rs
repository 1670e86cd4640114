//! Access grants: the tokens of clients, and the rules of their holders. They are part of the cluster map, so every
//! node knows them.
use corduroy_proto::{Timestamp, v1::AccessGranted};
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
