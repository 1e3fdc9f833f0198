//! Reads certificates from PEM files, and node names from certificates.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::path::Path;
use std::sync::Arc;

/// Error from loading or using a node's TLS identity.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsIdentityError {
    /// A file is unreadable or is not the expected kind of PEM.
    #[error("cannot read the {what} from {path}: {reason}")]
    File {
        /// Role of the file: CA, certificate or key.
        what: &'static str,
        /// Path of the file.
        path: String,
        /// Description of the failure.
        reason: String,
    },
    /// The certificate has no DNS name to identify the node.
    #[error("certificate {0} has no DNS name, which is required as the node name")]
    NoName(String),
    /// The private key does not match the certificate.
    #[error("certificate {certificate} and key {key} do not match: {reason}")]
    Mismatch {
        /// Path of the certificate file.
        certificate: String,
        /// Path of the key file.
        key: String,
        /// Error reported by the TLS library.
        reason: String,
    },
    /// The TLS library rejected the certificate, key or CA.
    #[error("the certificate cannot be used: {0}")]
    Unusable(String),
}

impl From<rustls::Error> for TlsIdentityError {
    fn from(error: rustls::Error) -> TlsIdentityError {
        TlsIdentityError::Unusable(error.to_string())
    }
}

pub(super) fn unreadable(what: &'static str, path: &Path, reason: impl ToString) -> TlsIdentityError {
    TlsIdentityError::File { what, path: path.display().to_string(), reason: reason.to_string() }
}

/// Returns a peer's node name: the first DNS name in its certificate.
pub(crate) fn peer_name(chain: &[CertificateDer<'_>]) -> Option<Arc<str>> {
    use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
    let (_, cert) = X509Certificate::from_der(chain.first()?.as_ref()).ok()?;
    let names = cert.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => Some(Arc::from(*name)),
        _ => None,
    })
}

pub(super) fn read_certificates(
    what: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsIdentityError> {
    let certificates = CertificateDer::pem_file_iter(path)
        .and_then(|items| items.collect::<Result<Vec<_>, _>>())
        .map_err(|error| unreadable(what, path, error))?;
    if certificates.is_empty() {
        return Err(unreadable(what, path, "the file contains no certificate"));
    }
    Ok(certificates)
}
