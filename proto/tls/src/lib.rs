//! TLS for nodes and clients. Everything that a cluster needs for it is in one file, the cluster key.
//!
//! ```text
//!  ClusterKey ──▶ NodeTls ◀── both sides have the certificate of a node ──▶ NodeTls (another node)
//!      │             ▲
//!      │             └─────── the client checks the certificate, and sends a token ── ClientTls
//!      └──▶ Credentials: token, authorities and addresses ───────────────────────────────▲
//! ```
//!
//! A cluster key holds a certificate authority (the *authority*). Each node signs its own certificate with it, in memory and for 30
//! days, so no certificate has to be copied or renewed by hand. `Connector` (feature `connector`) connects HTTP and gRPC clients.
//!
//! A second file, the [`BackupKey`], encrypts backups. It outlives the cluster key, which a restore replaces.
//!
//! **Invariant:** a node is accepted for what its certificate says (`corduroy://CLUSTER/node/2`), never for its address
//! or host name. Standard clients, such as browsers, compare the host name instead, and so does [`ClientTls`] at a proxy.
//!
//! **Invariant:** no `Debug` output and no error contains a secret.
//!
//! Not here: what a token allows. Nodes decide that.

mod backup_key;
mod byte_stream;
mod certificate;
mod client;
#[cfg(feature = "connector")]
mod connector;
mod credentials;
mod error;
mod files;
mod key;
mod node;
mod own_certificate;
mod token;
mod validity;
mod values;
mod verifier;

pub use backup_key::{BackupKey, DecryptError};
pub use byte_stream::ByteStream;
pub use client::{ClientTls, Protocol};
#[cfg(feature = "connector")]
pub use connector::Connector;
pub use credentials::{Addresses, Credentials};
pub use error::KeyError;
pub use files::{check_private, save as save_secret};
pub use key::{CLUSTER_KEY, ClusterKey};
pub use node::{NodeTls, PeerCertificate};
pub use own_certificate::OwnCertificate;
pub use token::Token;
pub use validity::Validity;
