//! Credentials of people and programs.
use crate::{Admin, Credentials, Error, Timestamp, pool::Channel, retry::CallKind};
use corduroy_proto::v1::{self, admin_client::AdminClient};
use corduroy_tls::{Addresses, Token};
use std::time::Duration;

/// What a person or a program may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessInfo {
    /// Name of the person or program.
    pub name: String,
    /// Rules, such as `read:orders`, without roles.
    pub rules: Vec<String>,
    /// Time at which the credentials expire. `None`: never.
    pub expires: Option<Timestamp>,
}

impl Admin {
    /// Creates credentials with these rules: `read:NAME` and `write:NAME` for a topic or service (`*` at the end stands
    /// for any text), `metrics`, `operate`, `admin`, or a role: `operator`, `writer` or `reader`. `valid_for` `None`: the
    /// credentials do not expire.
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
        let no_key = || Error::Invalid("only a client with credentials can create others".into());
        let cluster = self.cluster.ok_or_else(no_key)?;
        let name = name.to_owned();
        let valid_seconds = valid_for.map(|time| time.as_secs());
        let request = v1::CreateAccessRequest { name: name.clone(), rules: rules.to_vec(), valid_seconds };
        let created = self
            .call(CallKind::NonIdempotent, |mut node| {
                let request = request.clone();
                async move { Ok(node.create_access(request).await?.into_inner()) }
            })
            .await?;
        let v1::CreateAccessResponse { token, authorities_pem, grpc, admin, http } = created;
        let token = Token::parse(&token).ok_or_else(|| Error::Protocol("the response has no valid token".into()))?;
        Credentials::new(name, cluster, token, Addresses { grpc, admin, http }, &authorities_pem)
            .map_err(|error| Error::Protocol(error.to_string()))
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
        let info = |v1::Access { name, rules, expires }| {
            let expires = expires.map(Timestamp::from);
            AccessInfo { name, rules, expires }
        };
        Ok(self.call(CallKind::Read, list).await?.access.into_iter().map(info).collect())
    }

    /// Revokes credentials. Running streams with them end. Returns `false` if there was no such name.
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
