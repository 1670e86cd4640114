//! Makes the certificates of nodes and of the cluster's certificate authority (CA), and reads which node a certificate names.
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use uuid::Uuid;
use webpki::EndEntityCert;
use zeroize::Zeroizing;

/// Certificates are valid from this long before they are made, since clocks differ.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(24 * 60 * 60);
/// Validity of a node's certificate.
const NODE_VALIDITY: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Characters of base64 in a line of PEM.
const PEM_LINE: usize = 64;

/// Generates a private key. Its curve is P-256: browsers know it, and it is much faster than P-384.
pub(crate) fn generate_key() -> Result<Zeroizing<KeyPair>, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Zeroizing::new)
}

/// Reads a private key (PKCS #8) that [`generate_key`] has made.
pub(crate) fn read_key(key: &[u8]) -> Result<Zeroizing<KeyPair>, rcgen::Error> {
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(key), &PKCS_ECDSA_P256_SHA256).map(Zeroizing::new)
}

/// Eight hexadecimal digits that tell keys of authorities apart.
pub(crate) fn fingerprint(authority: &KeyPair) -> String {
    blake3::hash(authority.public_key_raw()).to_hex()[..8].to_owned()
}

/// Makes the certificate of an authority. `issuer`: another authority that vouches for it, or its own key.
pub(crate) fn authority(
    key: &KeyPair,
    issuer: &KeyPair,
    now: SystemTime,
    expires: SystemTime,
) -> CertificateDer<'static> {
    let mut params = authority_params(key);
    set_validity(&mut params, now, expires);
    let issuer_params = authority_params(issuer);
    let certificate = params.signed_by(key, &Issuer::from_params(&issuer_params, issuer));
    certificate.expect("its names are ASCII, and the key can sign").into()
}

/// The fields that describe an authority in certificates. Its name depends only on its key. Key files do not contain the
/// name, so its format must never change.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(format!("Corduroy authority {}", fingerprint(key)));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = true;
    params
}

/// Makes a certificate for a node, and its private key. `names`: host names and IP addresses, for standard clients.
///
/// # Errors
/// If a name is not ASCII.
pub(crate) fn node(
    cluster: [u8; 16],
    node: u64,
    names: &[String],
    authority: &KeyPair,
    now: SystemTime,
    expires: SystemTime,
) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.subject_alt_names.push(SanType::URI(node_uri(cluster, node).try_into()?));
    params.distinguished_name = common_name(format!("Corduroy node {node}"));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, now, expires.min(now + NODE_VALIDITY));

    let key = generate_key()?;
    let authority_params = authority_params(authority);
    let certificate = params.signed_by(&*key, &Issuer::from_params(&authority_params, authority))?;
    Ok((certificate.into(), PrivatePkcs8KeyDer::from(key.serialize_der()).into()))
}

fn common_name(name: String) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn set_validity(params: &mut CertificateParams, now: SystemTime, expires: SystemTime) {
    let date = |time: SystemTime| date_time_ymd(1970, 1, 1) + time.duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_before = date(now - CLOCK_TOLERANCE);
    params.not_after = date(expires);
}

fn node_uri(cluster: [u8; 16], node: u64) -> String {
    format!("corduroy://{}/node/{node}", Uuid::from_bytes(cluster))
}

/// The identity in the certificate of a node.
pub(crate) struct NodeIdentity {
    pub(crate) cluster: [u8; 16],
    pub(crate) node: u64,
}

/// The cluster and the node that a certificate names. The result proves nothing before the certificate is verified.
pub(crate) fn named_node(certificate: &CertificateDer<'_>) -> Option<NodeIdentity> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    certificate.valid_uri_names().find_map(|uri| {
        let (cluster, node) = uri.strip_prefix("corduroy://")?.split_once("/node/")?;
        Some(NodeIdentity { cluster: cluster.parse::<Uuid>().ok()?.into_bytes(), node: node.parse().ok()? })
    })
}

/// Writes certificates as PEM.
pub(crate) fn pem(certificates: &[CertificateDer<'_>]) -> String {
    let mut text = String::new();
    for certificate in certificates {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in STANDARD.encode(certificate).as_bytes().chunks(PEM_LINE) {
            text.push_str(&String::from_utf8_lossy(line));
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}
