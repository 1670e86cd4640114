//! A certificate that the operator supplies, such as one from a public certificate authority. A node shows this *own* certificate
//! to clients that do not know the cluster's authority, such as browsers.
use crate::{KeyError, Validity, files::load, verifier::provider};
use rustls::{
    Error,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
};

/// Marker in the list of ALPN protocols: a client that offers it trusts the authority of the cluster. A node never selects it as
/// the protocol.
pub(crate) const KNOWS_CLUSTER: &[u8] = b"corduroy-authority";

/// A certificate and its private key, from two PEM files.
#[derive(Clone, Debug)]
pub struct OwnCertificate {
    chain_file: PathBuf,
    key_file: PathBuf,
    validities: Vec<Validity>,
    pub(crate) certified: Arc<CertifiedKey>,
}

impl OwnCertificate {
    /// Reads the files. `chain_file` has the certificate, and then those of intermediate authorities.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, other users can read the key, or it does not belong to the certificate.
    pub fn load(chain_file: &Path, key_file: &Path) -> Result<Self, KeyError> {
        let wrong = |file: &Path, error| KeyError::InFile { file: file.into(), error: Box::new(error) };
        let no_chain = || wrong(chain_file, KeyError::Invalid("CERTIFICATE"));

        let pem = fs::read(chain_file).map_err(|error| KeyError::Unreadable { file: chain_file.into(), error })?;
        let chain = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>().map_err(|_| no_chain())?;
        let validities = chain.iter().map(|der| Validity::of(der)).collect::<Option<Vec<_>>>().ok_or_else(no_chain)?;
        let key =
            load(key_file, |pem| PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| KeyError::UnusableKey))?;

        let certified = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
            Error::InconsistentKeys(_) => wrong(key_file, KeyError::OtherCertificate(chain_file.into())),
            Error::NoCertificatesPresented | Error::InvalidCertificate(_) => no_chain(),
            _ => wrong(key_file, KeyError::UnusableKey),
        })?;
        Ok(OwnCertificate {
            chain_file: chain_file.into(),
            key_file: key_file.into(),
            validities,
            certified: Arc::new(certified),
        })
    }

    /// The validity of each certificate, in the order of the file.
    pub fn validities(&self) -> &[Validity] {
        &self.validities
    }

    /// Reads the same files again.
    ///
    /// # Errors
    /// As [`OwnCertificate::load`].
    pub fn reload(&self) -> Result<Self, KeyError> {
        OwnCertificate::load(&self.chain_file, &self.key_file)
    }
}

/// The own certificate of a node, if it has one.
pub(crate) type CertificateSlot = Arc<RwLock<Option<Arc<CertifiedKey>>>>;

/// Chooses the certificate for a client.
#[derive(Debug)]
pub(crate) struct CertificateChoice {
    pub(crate) of_cluster: Arc<CertifiedKey>,
    pub(crate) own: CertificateSlot,
}

impl ResolvesServerCert for CertificateChoice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let knows_cluster = hello.alpn().is_some_and(|mut names| names.any(|name| name == KNOWS_CLUSTER));
        let own = self.own.read().unwrap_or_else(PoisonError::into_inner).clone();
        Some(own.filter(|_| !knows_cluster).unwrap_or_else(|| self.of_cluster.clone()))
    }
}
