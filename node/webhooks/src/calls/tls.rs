//! TLS for `https` receivers. Their certificate must come from an authority that this machine trusts or that is in `webhook.ca_file`.
use rustls::{ClientConfig, RootCertStore, crypto::ring, pki_types::CertificateDer};
use std::sync::Arc;

/// The client configuration. `own`: certificates of authorities to trust, in addition to those of this machine.
pub(crate) fn config(own: &[CertificateDer<'static>]) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    let machine = rustls_native_certs::load_native_certs();
    let (trusted, _) = roots.add_parsable_certificates(machine.certs);
    if trusted == 0 {
        let errors = machine.errors;
        tracing::warn!(?errors, "this machine trusts no certificate authorities: https receivers need webhook.ca_file");
    }
    roots.add_parsable_certificates(own.iter().cloned());

    #[expect(deprecated, reason = "builds with only a C compiler; lacks post-quantum key exchange")]
    let provider = ring::default_provider();
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3");
    builder.with_root_certificates(roots).with_no_client_auth()
}
