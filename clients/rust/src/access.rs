//! Admin calls that create, renew, change and revoke credentials.
//!
//! Credentials belong to the *name* of a person or program. A name has *rules*, such as `read:orders`, that say what it may do.
//! A *role* is a short name for several rules.
use crate::{Admin, Credentials, Error, Timestamp, pool::Channel, retry::CallKind};
use corduroy_proto::v1::{self, admin_client::AdminClient};
use corduroy_tls::{Addresses, Token};
use std::time::Duration;

/// What a person or a program may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessInfo {
    /// Name of the person or program.
    pub name: String,
    /// Rules, such as `read:orders`. Roles are expanded into their rules.
    pub rules: Vec<String>,
    /// Time at which the credentials expire. `None`: never.
    pub expires: Option<Timestamp>,
    /// Time at which the name was created.
    pub created: Timestamp,
    /// Until when credentials from before a renewal are valid. `None`: there are none.
    pub overlap_ends: Option<Timestamp>,
}

impl Admin {
    /// Creates credentials with these rules: `read:NAME` and `write:NAME` for a topic or service (`*` at the end stands
    /// for any text), `cursor:NAME`, `metrics`, `operate`, `admin`, or a role: `operator`, `writer` or `reader`. `valid_for` `None`: the
    /// credentials do not expire, unless the nodes have the setting `access.max_validity`.
    ///
    /// # Errors
    /// `Invalid` if a rule or the name is invalid, or if this client has no credentials itself; `NotAllowed`,
    /// `Unavailable`, `UnknownOutcome`.
    pub async fn create_access(
        &self,
        name: &str,
        rules: &[String],
        valid_for: Option<Duration>,
    ) -> Result<Credentials, Error> {
        let cluster = self.cluster_id()?;
        let valid_seconds = valid_for.map(|time| time.as_secs());
        let request = v1::CreateAccessRequest { name: name.to_owned(), rules: rules.to_vec(), valid_seconds };

        let created = self
            .call(CallKind::NonIdempotent, |mut node| {
                let request = request.clone();
                async move { Ok(node.create_access(request).await?.into_inner()) }
            })
            .await?;
        credentials(name, cluster, created)
    }

    /// Creates new credentials for a name, which keeps its rules and its idempotency keys. The earlier credentials stay valid for
    /// `overlap`, unless they expire before. `valid_for` is needed if they expire.
    ///
    /// # Errors
    /// As [`Admin::create_access`]. `Invalid` if there is no such name.
    pub async fn renew_access(
        &self,
        name: &str,
        valid_for: Option<Duration>,
        overlap: Duration,
    ) -> Result<Credentials, Error> {
        let cluster = self.cluster_id()?;
        let valid_seconds = valid_for.map(|time| time.as_secs());
        let request =
            v1::RenewAccessRequest { name: name.to_owned(), valid_seconds, overlap_seconds: overlap.as_secs() };

        let renewed = self.call(CallKind::NonIdempotent, |mut node| {
            let request = request.clone();
            async move { Ok(node.renew_access(request).await?.into_inner()) }
        });
        credentials(name, cluster, renewed.await?)
    }

    fn cluster_id(&self) -> Result<[u8; 16], Error> {
        self.cluster.ok_or_else(|| Error::Invalid("only a client with credentials can create others".into()))
    }

    /// Replaces the rules of a name. Its credentials stay valid.
    ///
    /// # Errors
    /// `Invalid` if a rule is invalid, or there is no such name; `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn change_access(&self, name: &str, rules: &[String]) -> Result<(), Error> {
        let request = v1::ChangeAccessRequest { name: name.to_owned(), rules: rules.to_vec() };
        self.call(CallKind::Idempotent, |mut node| {
            let request = request.clone();
            async move { Ok(node.change_access(request).await?.into_inner()) }
        })
        .await
        .map(drop)
    }

    /// Returns all names with their rules, ordered by name. The cluster key has no entry.
    ///
    /// # Errors
    /// `NotAllowed`, `Unreachable`, `Timeout`.
    pub async fn list_access(&self) -> Result<Vec<AccessInfo>, Error> {
        let list = |mut node: AdminClient<Channel>| async move {
            Ok(node.list_access(v1::ListAccessRequest {}).await?.into_inner())
        };
        Ok(self.call(CallKind::Read, list).await?.access.into_iter().map(access_info).collect())
    }

    /// Revokes credentials. Running streams that use them end. Returns `false` if there was no such name.
    ///
    /// # Errors
    /// `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn revoke_access(&self, name: &str) -> Result<bool, Error> {
        let request = v1::RevokeAccessRequest { name: name.to_owned() };
        let revoked = self.call(CallKind::NonIdempotent, |mut node| {
            let request = request.clone();
            async move { Ok(node.revoke_access(request).await?.into_inner()) }
        });
        Ok(revoked.await?.existed)
    }
}

fn access_info(access: v1::Access) -> AccessInfo {
    let v1::Access { name, rules, expires, created, overlap_ends } = access;
    AccessInfo {
        name,
        rules,
        expires: expires.map(Timestamp::from),
        created: created.unwrap_or_default().into(),
        overlap_ends: overlap_ends.map(Timestamp::from),
    }
}

fn credentials(name: &str, cluster: [u8; 16], response: v1::CreateAccessResponse) -> Result<Credentials, Error> {
    let v1::CreateAccessResponse { token, authorities_pem, grpc, admin, http } = response;
    let token = Token::parse(&token).ok_or_else(|| Error::Protocol("the response has no valid token".into()))?;
    Credentials::new(name.to_owned(), cluster, token, Addresses { grpc, admin, http }, &authorities_pem)
        .map_err(|error| Error::Protocol(error.to_string()))
}
