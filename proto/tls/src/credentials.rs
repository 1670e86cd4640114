//! Credentials: a file by which a client connects to a cluster and signs in.
//!
//! The file has lines `name: value`, and then the cluster's certificate authorities as PEM. Programs that expect a CA file, such as
//! `curl --cacert`, skip the lines before the PEM, so they accept a credentials file, too.
use crate::{KeyError, Token, certificate, files::load, values::Values};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::path::Path;
use uuid::Uuid;
use zeroize::Zeroizing;

const NAMES: [&str; 6] = ["name", "cluster", "token", "grpc", "admin", "http"];
const COMMENT: &str = "# Credentials for a Corduroy cluster. Keep this file secret: its token is like a password.\n";
/// Initial capacity for the text of a file. A `String` that reallocates would leave copies of its secrets in freed memory.
const TEXT_BYTES: usize = 16 << 10;

/// Addresses (`host:port`) of all nodes, by port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// gRPC ports.
    pub grpc: Vec<String>,
    /// Admin ports.
    pub admin: Vec<String>,
    /// HTTP ports.
    pub http: Vec<String>,
}

/// Content of a credentials file: what a client needs to connect and sign in.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// Name of the person or program that signs in (the principal).
    pub name: String,
    /// Id of the cluster.
    pub cluster: [u8; 16],
    /// Signs the client in.
    pub token: Token,
    /// Where the nodes are. May be incomplete.
    pub addresses: Addresses,
    /// Certificates of the authorities of the cluster.
    pub(crate) authorities: Vec<CertificateDer<'static>>,
}

impl Credentials {
    /// Makes credentials from what a node answers when it grants access.
    ///
    /// # Errors
    /// If there is no certificate in `authorities_pem`, or one is damaged.
    pub fn new(
        name: String,
        cluster: [u8; 16],
        token: Token,
        addresses: Addresses,
        authorities_pem: &str,
    ) -> Result<Self, KeyError> {
        let authorities = CertificateDer::pem_slice_iter(authorities_pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let authorities = authorities.ok().filter(|found| !found.is_empty()).ok_or(KeyError::Invalid("CERTIFICATE"))?;
        Ok(Credentials { name, cluster, token, addresses, authorities })
    }

    /// Reads a credentials file.
    ///
    /// # Errors
    /// If other users can read the file, or its content is invalid.
    pub fn load(path: &Path) -> Result<Self, KeyError> {
        load(path, Credentials::parse)
    }

    /// Parses the text of a credentials file.
    ///
    /// # Errors
    /// If it is incomplete, damaged, or made by a newer version.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let (lines, authorities) = text.split_at(text.find("-----BEGIN").unwrap_or(text.len()));
        let values = Values::parse(lines, ':', &NAMES)?;

        let cluster: Uuid = values.one("cluster")?.parse().map_err(|_| KeyError::Invalid("cluster"))?;
        Credentials::new(
            values.one("name")?.to_owned(),
            cluster.into_bytes(),
            Token::parse(values.one("token")?).ok_or(KeyError::Invalid("token"))?,
            Addresses {
                grpc: read_addresses(&values, "grpc"),
                admin: read_addresses(&values, "admin"),
                http: read_addresses(&values, "http"),
            },
            authorities,
        )
    }

    /// The text of the credentials file.
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(TEXT_BYTES));
        let cluster = Uuid::from_bytes(self.cluster).to_string();
        let Addresses { grpc, admin, http } = &self.addresses;
        let grpc = grpc.join(", ");
        let admin = admin.join(", ");
        let http = http.join(", ");
        let values: [&str; 6] = [&self.name, &cluster, self.token.as_str(), &grpc, &admin, &http];

        text.push_str(COMMENT);
        for (name, value) in NAMES.into_iter().zip(values) {
            text.extend([name, ": ", value, "\n"]);
        }
        text.push_str(&certificate::pem(&self.authorities));
        text
    }
}

/// The comma-separated addresses in all lines with this name.
fn read_addresses(values: &Values<'_>, name: &str) -> Vec<String> {
    let addresses = values.all(name).flat_map(|value| value.split(','));
    addresses.map(|address| address.trim().to_owned()).filter(|address| !address.is_empty()).collect()
}

#[cfg(test)]
mod tests;
