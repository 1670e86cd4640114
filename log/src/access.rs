//! Access grants: the tokens of clients, and the rules of their holders. They are part of the cluster map (the metadata that is
//! replicated to every node).
use corduroy_proto::{
    Timestamp,
    v1::{AccessGranted, AccessRenewed, ReplacedToken, RestoredHolder},
};
use std::collections::BTreeMap;

/// Lets the holder of a token use the cluster. The log stores grants and does not check them: that is up to the servers
/// for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessGrant {
    /// Name of the holder.
    pub name: String,
    /// Hash of the token. The token itself is not stored.
    pub token_hash: [u8; 32],
    /// What the holder may do.
    pub rules: Vec<String>,
    /// Log time at which the grant expires. `None`: never.
    pub expires: Option<Timestamp>,
    /// When the grant was created. This distinguishes the grant from an earlier one with the same name. A restore from a backup
    /// revokes all grants. If it has revoked this one, the next grant with its name inherits this time, because it is for the same
    /// holder.
    pub created: Timestamp,
    /// The hashes of earlier tokens that a renewal has replaced, each with the time until which it stays valid.
    pub replaced: BTreeMap<[u8; 32], Timestamp>,
}

impl From<AccessGrant> for AccessGranted {
    fn from(AccessGrant { name, token_hash, rules, expires, created, replaced }: AccessGrant) -> Self {
        let replaced = replaced.iter().map(|(hash, end)| ReplacedToken { hash: hash.to_vec().into(), expires: end.0 });
        AccessGranted {
            name,
            token_hash: token_hash.to_vec().into(),
            rules,
            expires: expires.map(|expires| expires.0),
            created: created.0,
            replaced: replaced.collect(),
        }
    }
}

/// The hash and the expiry of a replaced token. `None`: the hash has the wrong length.
fn parse_replaced(token: &ReplacedToken) -> Option<([u8; 32], Timestamp)> {
    Some((token.hash[..].try_into().ok()?, Timestamp(token.expires)))
}

/// The grants of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccessGrants {
    by_name: BTreeMap<String, AccessGrant>,
    /// The name of each grant by the hash of its token. Every request needs this lookup.
    names: BTreeMap<[u8; 32], String>,
    /// The [`AccessGrant::created`] of each name that a restore has revoked, until it is granted again.
    restored: BTreeMap<String, Timestamp>,
}

impl AccessGrants {
    /// Adds a grant, unless another one has its name or its token.
    pub(crate) fn grant(
        &mut self,
        AccessGranted { name, token_hash, rules, expires, created, replaced }: AccessGranted,
    ) {
        let Ok(token_hash) = <[u8; 32]>::try_from(&token_hash[..]) else { return };
        if self.by_name.contains_key(&name) || self.names.contains_key(&token_hash) {
            return;
        }

        let replaced = replaced.iter().filter_map(parse_replaced).collect();
        let created = self.restored.remove(&name).unwrap_or(Timestamp(created));
        self.insert(AccessGrant { name, token_hash, rules, expires: expires.map(Timestamp), created, replaced });
    }

    fn insert(&mut self, grant: AccessGrant) {
        self.names.extend(grant.replaced.keys().chain([&grant.token_hash]).map(|hash| (*hash, grant.name.clone())));
        self.by_name.insert(grant.name.clone(), grant);
    }

    /// Gives a grant another token. A renewal never extends the validity of an earlier token.
    pub(crate) fn renew(&mut self, AccessRenewed { token_hash, expires, replaces, time }: AccessRenewed) {
        let (Ok(token_hash), Some(old)) = (<[u8; 32]>::try_from(&token_hash[..]), replaces) else { return };
        let found = self.by_name.values().find(|grant| grant.token_hash[..] == old.hash[..]);
        let Some(mut grant) = found.filter(|_| !self.names.contains_key(&token_hash)).cloned() else { return };

        let end = Timestamp(old.expires.min(expires.unwrap_or(u64::MAX)));
        grant.replaced.insert(grant.token_hash, grant.expires.unwrap_or(end));
        grant.replaced.values_mut().for_each(|expires| *expires = end.min(*expires));
        grant.replaced.retain(|_, expires| expires.0 > time);

        self.revoke(&grant.name);
        self.insert(AccessGrant { token_hash, expires: expires.map(Timestamp), ..grant });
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
            for hash in grant.replaced.keys().chain([&grant.token_hash]) {
                self.names.remove(hash);
            }
        }
    }

    /// Removes all grants, and remembers their holders.
    pub(crate) fn revoke_for_restore(&mut self) {
        self.names.clear();
        let grants = std::mem::take(&mut self.by_name);
        self.restored.extend(grants.into_iter().map(|(name, grant)| (name, grant.created)));
    }

    pub(crate) fn restored_holders(&self) -> Vec<RestoredHolder> {
        self.restored.iter().map(|(name, created)| RestoredHolder { name: name.clone(), created: created.0 }).collect()
    }

    pub(crate) fn set_restored_holders(&mut self, holders: Vec<RestoredHolder>) {
        self.restored = holders.into_iter().map(|holder| (holder.name, Timestamp(holder.created))).collect();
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
