//! The principal: the sender of a request, with its name and the rules that say what it may do.
//!
//! The rules usually come from a grant: the principal's entry in the cluster map (the replicated metadata of the cluster). A
//! node trusts its grants only while its lease is valid, that is, while a majority has recently confirmed its map. The holder of
//! the cluster key, the secret file that all nodes share, needs no grant and may do everything.
use super::{AccessLease, CLUSTER_KEY, MAP_DELAY, NotSignedIn, Right, Rules};
use crate::{program, security::keys::Security};
use corduroy_log::{AccessGrant, Log, LogError, ProducerId, Timestamp, check_name, world};
use corduroy_tls::Token;
use std::{sync::Arc, time::Duration};

/// How often a running stream checks whether a token, a session, a cluster key or the lease has expired.
const EXPIRY_CHECK: Duration = Duration::from_millis(500);

/// The sender of a request: a name and its rules.
#[derive(Clone, Debug)]
pub struct Principal {
    name: String,
    rules: Rules,
    source: Source,
    /// When its grant was created. 0: it has none.
    created: Timestamp,
    /// When its session ends. `None`: it signed in with a token.
    session_end: Option<Timestamp>,
}

/// Where the rules of a principal come from. They can change while a stream runs.
#[derive(Clone, Debug)]
enum Source {
    /// The rules never change.
    Fixed,
    /// The grant whose token has this hash, and the lease of the node that has authenticated it.
    Grant([u8; 32], Option<Arc<AccessLease>>),
    /// A token of the cluster key, which is valid until a rotation is finished.
    ClusterKey(Arc<Security>, Token),
}

/// A principal lacks a right. The text names its rules and the command that changes them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct AccessDenied {
    text: String,
    /// The rule that the principal lacks. `None`: this node cannot tell whether the principal still has it; another node may.
    pub(crate) rule: Option<String>,
    /// The principal's credentials are no longer valid, so no rule would help.
    pub(crate) is_revoked: bool,
}

/// Checks the name of a new principal.
///
/// # Errors
/// [`LogError::Invalid`], which says which names are valid.
pub(crate) fn check_new_name(name: &str) -> Result<(), LogError> {
    if name == CLUSTER_KEY {
        return Err(LogError::Invalid(format!("the name {name:?} is reserved: choose another one")));
    }

    let short = &name[..name.floor_char_boundary(63)];
    check_name(name).map_err(|_| {
        LogError::Invalid(format!(
            "invalid name {short:?}: expected up to 63 of a-z, 0-9, '.', '_' and '-', beginning with a letter or a \
             digit"
        ))
    })
}

impl Principal {
    /// The sender of a request to a node with `--insecure-dev`, or to a public route. It may do everything, and has no
    /// name.
    pub fn anyone() -> Self {
        Principal {
            name: String::new(),
            rules: Rules::all(),
            source: Source::Fixed,
            created: Timestamp(0),
            session_end: None,
        }
    }

    /// The holder of the cluster key: may do everything.
    pub fn cluster_key() -> Self {
        Principal { name: CLUSTER_KEY.into(), ..Principal::anyone() }
    }

    /// The holder of the cluster key, for as long as this token of the cluster key is valid.
    pub(crate) fn of_cluster_key(security: Arc<Security>, token: Token) -> Self {
        Principal { source: Source::ClusterKey(security, token), ..Principal::cluster_key() }
    }

    /// The principal of a grant. `None`: the grant has expired.
    pub fn of_grant(grant: &AccessGrant, now: Timestamp) -> Option<Self> {
        let is_valid = grant.expires.is_none_or(|expires| now < expires);
        is_valid.then(|| Principal {
            name: grant.name.clone(),
            rules: Rules::stored(&grant.rules),
            source: Source::Grant(grant.token_hash, None),
            created: grant.created,
            session_end: None,
        })
    }

    /// Returns this principal with the time at which its browser session ends.
    pub(crate) fn until(self, session_end: Timestamp) -> Self {
        Principal { session_end: Some(session_end), ..self }
    }

    /// Attaches the lease of this node, which [`Principal::check_lease`] checks later.
    pub(crate) fn under(mut self, lease: &Arc<AccessLease>) -> Self {
        if let Source::Grant(_, own) = &mut self.source {
            *own = Some(lease.clone());
        }
        self
    }

    /// Refuses to go on with a stream if this node may have missed a change of the grant.
    pub(crate) fn check_lease(&self) -> Result<(), AccessDenied> {
        match &self.source {
            Source::Grant(_, Some(lease)) if !lease.is_valid() => {
                Err(AccessDenied { text: NotSignedIn::Unavailable.to_string(), rule: None, is_revoked: false })
            }
            _ => Ok(()),
        }
    }

    /// When the grant was created. This distinguishes the principal from an earlier one with the same name.
    pub(crate) fn created(&self) -> Timestamp {
        self.created
    }

    /// Whether a renewal has replaced its token.
    pub(crate) fn is_replaced(&self, log: &Log) -> bool {
        let Source::Grant(token, _) = &self.source else { return false };
        log.access_grant(&self.name).is_none_or(|grant| grant.token_hash != *token)
    }

    /// Whether its rules come from a grant.
    pub(crate) fn has_grant(&self) -> bool {
        matches!(self.source, Source::Grant(..))
    }

    /// The principal with this name, as this node knows it. `None`: it has no grant, or an expired one.
    pub fn named(log: &Log, name: &str) -> Option<Self> {
        if name == CLUSTER_KEY {
            return Some(Principal::cluster_key());
        }
        Principal::of_grant(&log.access_grant(name)?, log.env().clock.now())
    }

    /// The name of the principal. Empty for [`Principal::anyone`].
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the principal is a person who has signed in to the console.
    pub(crate) fn has_session(&self) -> bool {
        self.session_end.is_some()
    }

    /// The id of this principal's producer with this name. The same producer name gives a different id for any other principal,
    /// including an earlier one with the same name. All ids of a principal begin with the same four bytes, which a partition
    /// uses to limit the number of producers per principal.
    pub fn producer_id(&self, name: &[u8]) -> ProducerId {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.created.0.to_le_bytes()).update(self.name.as_bytes()).update(b"/").update(name);

        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        id[..4].copy_from_slice(&blake3::hash(self.name.as_bytes()).as_bytes()[..4]);
        ProducerId(id)
    }

    /// The tenant to which the principal is limited in a service, by a rule such as `read:SERVICE/TENANT`.
    pub(crate) fn tenant(&self, service: &str) -> Option<&str> {
        self.rules.tenant(service)
    }

    /// Whether the principal has a right.
    pub fn may(&self, right: Right<'_>) -> bool {
        !right.is_of_nobody() && (right == Right::Cursor(&self.name) || self.rules.allow(right))
    }

    /// Refuses a request that needs a right which the principal does not have.
    ///
    /// # Errors
    /// [`AccessDenied`] with a text for people.
    pub fn require(&self, right: Right<'_>) -> Result<(), AccessDenied> {
        if self.may(right) {
            return Ok(());
        }
        if right.is_of_nobody() {
            let text = format!("nobody may {right}: it has the keys of personal data");
            return Err(AccessDenied { text, rule: Some("a right that nobody has".into()), is_revoked: false });
        }

        let name = &self.name;
        let rules = &self.rules;
        let right = right.shortened();
        let text = if *rules == Rules::default() {
            format!("{name} may not {right}: its access was revoked or has expired")
        } else if self.rules.has_tenant() {
            // The usual advice would give this tenant the data of all others.
            format!("{name} may not {right}: it is limited to one tenant, and may only: {rules}")
        } else if let Right::Cursor(_) = right {
            format!(
                "{name} may not {right}: name the cursor or group {name} or {name}/PURPOSE, or ask an administrator for \
                 `{} access allow {name} {}`",
                program::name(),
                program::shell_word(&right.rule())
            )
        } else {
            format!(
                "{name} may not {right}; it may: {rules}. An administrator changes that with \
                 `{} access allow {name} {}`",
                program::name(),
                right.rule()
            )
        };
        Err(AccessDenied { text, rule: Some(right.rule()), is_revoked: self.has_no_rights() })
    }

    /// As [`Principal::require`], for requests that need either the right to read the topic or the right to write it.
    pub(crate) fn require_read_or_write(&self, topic: &str) -> Result<(), AccessDenied> {
        let Err(write) = self.require(Right::Write(topic)) else { return Ok(()) };
        self.require(Right::Read(topic)).map_err(|read| match &write.rule {
            Some(rule) if write.rule != read.rule && !read.is_revoked => {
                AccessDenied { text: format!("{read}. Appends need `{rule}` instead"), ..read }
            }
            _ => read,
        })
    }

    /// Reloads the rules of the principal. If its token was revoked, or its token or session has expired, it has none.
    pub fn renew(&mut self, log: &Log) {
        let has_ended = self.session_end.is_some_and(|end| log.env().clock.now() >= end);
        let grant = match &self.source {
            _ if has_ended => None,
            Source::Fixed => return,
            Source::ClusterKey(security, token) if security.key().is_root_token(token) => return,
            Source::ClusterKey(..) => None,
            Source::Grant(..) if self.session_end.is_some() && self.is_replaced(log) => None,
            Source::Grant(token, _) => log.access_grant_of_token(token),
        };

        let current = grant.and_then(|grant| Principal::of_grant(&grant, log.env().clock.now()));
        self.rules = current.map(|principal| principal.rules).unwrap_or_default();
    }

    /// Whether the principal has no rights at all, as after a revocation.
    pub(crate) fn has_no_rights(&self) -> bool {
        self.rules == Rules::default()
    }

    /// Whether the principal certainly has the same rules as when it was authenticated.
    pub(crate) fn is_unchanged(&self, log: &Log) -> bool {
        let mut current = self.clone();
        current.renew(log);
        current.rules == self.rules && self.check_lease().is_ok()
    }

    /// Resolves when the principal does not have a right any more, or this node cannot confirm it. Streams end then.
    pub async fn access_lost(&self, log: &Log, right: Right<'_>) -> AccessDenied {
        let mut principal = self.clone();
        loop {
            // Created before the check, so that it sees every later change.
            let changed = log.access_changed();
            principal.renew(log);
            if let Err(denied) = principal.require(right).and(principal.check_lease()) {
                return denied;
            }
            let _ = world::timeout(EXPIRY_CHECK, changed).await;
        }
    }

    /// Checks at the leader of a partition whether the principal with this name has a right. The node that received the request
    /// has already allowed it, and may have a newer cluster map. So this node waits briefly for map updates before it refuses.
    pub(crate) async fn require_again(log: &Log, name: &str, right: Right<'_>) -> Result<(), AccessDenied> {
        let unknown = || Principal { name: name.into(), rules: Rules::default(), ..Principal::anyone() };
        let check = || Principal::named(log, name).unwrap_or_else(unknown).require(right);

        let allowed = async {
            loop {
                let changed = log.access_changed();
                if check().is_ok() {
                    return;
                }
                changed.await;
            }
        };
        world::timeout(MAP_DELAY, allowed).await.or_else(|_| check())
    }
}

#[cfg(test)]
impl Principal {
    /// A principal with the name `ada` and these rules.
    pub(crate) fn for_tests(rules: &[&str]) -> Self {
        let rules: Vec<String> = rules.iter().map(|rule| String::from(*rule)).collect();
        Principal { name: "ada".into(), rules: Rules::stored(&rules), ..Principal::anyone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::keys::tests::security;
    use corduroy_log::testing::{Sim, SimCluster};
    use corduroy_tls::ClusterKey;
    use std::time::SystemTime;

    fn grant(name: &str, rules: &[&str], expires: Option<Timestamp>) -> AccessGrant {
        let rules = rules.iter().map(|rule| String::from(*rule)).collect();
        AccessGrant { name: name.into(), token_hash: [1; 32], rules, expires, ..Default::default() }
    }

    #[test]
    fn refusal_names_the_rules_and_the_command_that_changes_them() {
        let billing = grant("billing", &["read:orders", "write:receipts"], None);
        let billing = Principal::of_grant(&billing, Timestamp(0)).expect("it does not expire");
        assert_eq!(billing.require(Right::Read("orders")), Ok(()));
        let refusal = |right: Right<'_>| billing.require(right).expect_err("it has no such rule").to_string();
        assert_eq!(
            refusal(Right::Write("orders")),
            "billing may not write orders; it may: read orders, write receipts. An administrator changes that with \
             `corduroy access allow billing write:orders`"
        );
        let audit = refusal(Right::Read("_audit"));
        assert!(
            audit.starts_with("billing may not read _audit; ") && audit.ends_with("allow billing admin`"),
            "{audit}"
        );
        assert!(refusal(Right::Write(&"x".repeat(1 << 20))).len() < 800, "the name is not cut");
        assert_eq!(["orders", "receipts"].map(|topic| billing.require_read_or_write(topic)), [Ok(()), Ok(())]);
        let neither = billing.require_read_or_write("clicks").expect_err("it has no such rule").to_string();
        assert!(neither.ends_with("read:clicks`. Appends need `write:clicks` instead"), "{neither}");
    }

    #[test]
    fn producer_keeps_its_id_after_a_renewal_but_not_under_a_new_holder() {
        let id_under = |grant| Principal::of_grant(&grant, Timestamp(0)).expect("it does not expire").producer_id(b"w");
        let first = grant("ada", &[], None);
        let renewed = AccessGrant { token_hash: [2; 32], ..first.clone() };
        let created_again = AccessGrant { created: Timestamp(7), ..first.clone() };

        assert_eq!(id_under(first.clone()), id_under(renewed));
        assert_ne!(id_under(first), id_under(created_again));
    }

    #[test]
    fn expired_grant_has_no_principal() {
        let grant = grant("ada", &["admin"], Some(Timestamp(7)));
        assert!(Principal::of_grant(&grant, Timestamp(6)).is_some_and(|ada| ada.may(Right::Admin)));
        assert!(Principal::of_grant(&grant, Timestamp(7)).is_none());
    }

    #[test]
    fn reserved_and_invalid_names_are_refused() {
        let long = "x".repeat(1 << 20);
        for (name, why) in [
            ("cluster-key", "is reserved"),
            ("Ada", "invalid name \"Ada\": expected up to 63"),
            ("", "invalid name"),
            (long.as_str(), "invalid name"),
        ] {
            let refusal = check_new_name(name).expect_err("invalid").to_string();
            assert!(refusal.contains(why) && refusal.len() < 250, "{refusal}");
        }
        assert_eq!(check_new_name("node-exporter"), Ok(()));
    }

    #[test]
    fn running_stream_loses_access_when_its_right_is_taken_away_or_expires() {
        let sim = Sim::seed(1);
        sim.run(async {
            let cluster = SimCluster::new(&sim, 1);
            cluster.start().await;
            let streams = cluster.on(1, async |log: Log| {
                let expires = Timestamp(log.env().clock.now().0 + 100_000_000);
                log.grant_access(grant("ada", &["read:orders"], Some(expires))).await.expect("a majority runs");
                let ada = Principal::named(&log, "ada").expect("it was just created");
                let changes = async {
                    for rule in ["read:*", "metrics"] {
                        world::sleep(Duration::from_secs(1)).await;
                        log.change_access("ada", vec![rule.into()]).await.expect("a majority runs");
                    }
                };
                let began = world::Instant::now();
                let (denied, ()) = futures::join!(ada.access_lost(&log, Right::Read("orders")), changes);
                assert_eq!(began.elapsed().as_secs(), 2, "the stream ends with the second change");
                assert!(denied.to_string().contains("it may: see metrics."), "{denied}");
                let denied = ada.access_lost(&log, Right::Metrics).await;
                assert_eq!(denied.to_string(), "ada may not see metrics: its access was revoked or has expired");
                assert!((expires.0..expires.0 + 1_000_000).contains(&log.env().clock.now().0), "too early or too late");
                assert!(Principal::named(&log, "ada").is_none());
            });
            streams.await.expect("no assertion fails");
        });
    }

    #[test]
    fn stream_of_a_browser_ends_with_its_session() {
        let sim = Sim::seed(1);
        sim.run(async {
            let cluster = SimCluster::new(&sim, 1);
            cluster.start().await;
            let log = cluster.log(1).expect("the node runs");
            let now = log.env().clock.now();
            for (end, may) in [(Timestamp(now.0 + 1_000_000), true), (now, false)] {
                let mut principal = Principal::cluster_key().until(end);
                principal.renew(&log);
                assert_eq!(principal.may(Right::Admin), may);
            }
        });
    }

    /// A rotation is what helps against a stolen cluster key.
    #[test]
    fn old_cluster_key_loses_access_when_its_rotation_is_finished() {
        let old = ClusterKey::generate([7; 16]);
        let rotated = old.rotated().expect("it is not rotating");
        let finished = rotated.finished().expect("it is rotating");
        let security = Arc::new(security(&old));
        let mut principal = Principal::of_cluster_key(security.clone(), old.root_token());
        let sim = Sim::seed(1);
        sim.run(async {
            let cluster = SimCluster::new(&sim, 1);
            cluster.start().await;
            let log = cluster.log(1).expect("the node runs");
            for (key, may) in [(rotated, true), (finished, false)] {
                security.update(Ok(key), SystemTime::now());
                principal.renew(&log);
                assert_eq!(principal.may(Right::Admin), may);
            }
        });
    }

    #[test]
    fn refusal_of_a_tenant_suggests_no_rule_for_the_whole_service() {
        let tenant = Principal { rules: Rules::stored(&["read:orders/north".into()]), ..Principal::anyone() };
        for right in [Right::Read("orders"), Right::TenantWrite("orders"), Right::Read("invoices"), Right::Operate] {
            let text = tenant.require(right).expect_err("it lacks the right").to_string();
            assert!(text.contains("limited to one tenant") && !text.contains("access allow"), "{text}");
        }
    }
}
