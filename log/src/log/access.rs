//! Reads and changes the access grants of the cluster: the name, token hash and rules of each client. They are stored in the
//! cluster map, the metadata that is replicated as the partition `_cluster/0`.
use super::Log;
use crate::{access::AccessGrant, cluster::CLUSTER_TOPIC, error::LogError};
use corduroy_proto::{
    Consistency, Timestamp,
    v1::{AccessChanged, AccessRenewed, AccessRevoked, ReplacedToken, cluster_event::Event},
};
use std::time::Duration;

impl Log {
    /// Makes sure that this node knows every change of access that was made before this call.
    ///
    /// # Errors
    /// [`LogError::Unavailable`] if it does not reach the leader of `_cluster/0`.
    pub async fn confirm_access(&self) -> Result<(), LogError> {
        self.controller().refresh_map().await
    }

    /// All access grants that this node knows, sorted by name. They include expired ones.
    pub fn access_grants(&self) -> Vec<AccessGrant> {
        self.controller().map.get().access.all()
    }

    /// The access grant with this name.
    pub fn access_grant(&self, name: &str) -> Option<AccessGrant> {
        self.controller().map.get().access.named(name).cloned()
    }

    /// The access grant whose token has this hash. If a renewal has replaced that token, the returned grant has the hash
    /// and the expiry of the replaced token.
    pub fn access_grant_of_token(&self, hash: &[u8; 32]) -> Option<AccessGrant> {
        let grant = self.controller().map.get().access.of_token(hash)?.clone();
        Some(AccessGrant { token_hash: *hash, expires: grant.replaced.get(hash).copied().or(grant.expires), ..grant })
    }

    /// Creates an access grant. This and the other changes work on any node, and return when this node knows them.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if there is a grant with this name; [`LogError::Unavailable`] if a majority of the nodes
    /// cannot be reached; [`LogError::UnknownOutcome`].
    pub async fn grant_access(&self, grant: AccessGrant) -> Result<(), LogError> {
        let name = grant.name.clone();
        let token_hash = grant.token_hash;
        self.change_map(Event::AccessGranted(grant.into())).await?;

        match self.access_grant(&name) {
            Some(known) if known.token_hash != token_hash => {
                Err(LogError::Invalid(format!("the name {name:?} is in use: renew its access, or revoke it first")))
            }
            _ => Ok(()),
        }
    }

    /// Gives a grant another token. Its earlier ones stay valid for `overlap`, unless they expire before.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if it was renewed or revoked since it was read; otherwise as [`Log::change_access`].
    pub async fn renew_access(
        &self,
        grant: &AccessGrant,
        token_hash: [u8; 32],
        expires: Option<Timestamp>,
        overlap: Duration,
    ) -> Result<(), LogError> {
        let time = self.env().clock.now().0;
        let end = time.saturating_add(overlap.as_micros().try_into().unwrap_or(u64::MAX));
        let replaces = Some(ReplacedToken { hash: grant.token_hash.to_vec().into(), expires: end });
        let expires = expires.map(|expires| expires.0);
        let renewed = AccessRenewed { token_hash: token_hash.to_vec().into(), expires, replaces, time };

        self.change_map(Event::AccessRenewed(renewed)).await?;
        let changed = || LogError::Invalid(format!("the access of {:?} was renewed or revoked meanwhile", grant.name));
        self.access_grant_of_token(&token_hash).map(drop).ok_or_else(changed)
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
    use crate::access::AccessGrants;
    use corduroy_proto::v1::AccessGranted;

    fn grant(name: &str, token: u8, rule: &str) -> AccessGrant {
        AccessGrant { name: name.into(), token_hash: [token; 32], rules: vec![rule.into()], ..AccessGrant::default() }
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
    fn renewal_keeps_earlier_tokens_and_never_extends_them() {
        let mut grants = AccessGrants::default();
        grants.grant(AccessGrant { expires: Some(Timestamp(50)), ..grant("ada", 1, "admin") }.into());
        // The second one is a repetition.
        for (old, time, end, expected) in
            [(1, 0, 99, &[50][..]), (1, 0, 9, &[50]), (2, 0, 99, &[50, 99]), (3, 60, 70, &[70, 70])]
        {
            let replaces = Some(ReplacedToken { hash: vec![old; 32].into(), expires: end });
            grants.renew(AccessRenewed { token_hash: vec![old + 1; 32].into(), expires: None, replaces, time });
            let ends: Vec<u64> = grants.of_token(&[old; 32]).unwrap().replaced.values().map(|end| end.0).collect();
            assert_eq!(ends, expected);
        }
        let mut restored = AccessGrants::default();
        restored.grant(grants.all().remove(0).into());
        assert_eq!(restored, grants);
        grants.revoke("ada");
        assert_eq!(grants, AccessGrants::default());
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
}
