//! Client TLS configuration: trusted certificate authorities and the optional client certificate.

use parking_lot::Mutex;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{self, AlertDescription, CertificateError, ClientConfig, RootCertStore};

/// TLS 1.3 configuration for connections to nodes: the trusted certificate authorities (CAs) and an optional
/// client certificate. Create it once; all connections share it.
///
/// Each new connection uses the current contents of the files, so a CA or a certificate can be replaced while the
/// program runs. While they are missing or unusable, the last usable contents apply.
#[derive(Clone)]
pub struct ClientTls {
    /// The CAs, and then the client's certificate and key if it has them. The paths are absolute.
    files: Vec<PathBuf>,
    loaded: Arc<Mutex<LoadedTls>>,
    server_name: Option<ServerName<'static>>,
}

/// A configuration, and the state of the files from which it was read.
struct LoadedTls {
    versions: Vec<FileVersion>,
    authority: Arc<RootCertStore>,
    config: Arc<ClientConfig>,
}

/// The modification time and the length of a regular file. A pipe has none, so it never counts as changed.
type FileVersion = Option<(SystemTime, u64)>;

/// Error in the client's TLS configuration, detected before connecting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientTlsError {
    /// A file is unreadable or does not contain the expected PEM data.
    #[error("cannot read the {what} from {path}: {reason}")]
    File {
        /// The file's purpose, such as "client key".
        what: &'static str,
        /// Path of the file.
        path: String,
        /// Description of the failure.
        reason: String,
    },
    /// The server name is neither a valid DNS name nor an IP address.
    #[error("invalid TLS server name {0:?}: expected a host name or IP address from the node's certificate")]
    ServerName(String),
    /// rustls rejected the configuration, for example because the key does not match the certificate.
    #[error("the certificate cannot be used: {0}")]
    Unusable(String),
}

impl From<rustls::Error> for ClientTlsError {
    fn from(error: rustls::Error) -> ClientTlsError {
        ClientTlsError::Unusable(error.to_string())
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

impl ClientTls {
    /// Creates a configuration that trusts the CAs in a PEM file, such as the `ca.crt` from `dunlin certs
    /// init`.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable, contains no certificate, or contains an invalid one.
    pub fn from_ca_file(path: impl AsRef<Path>) -> Result<ClientTls, ClientTlsError> {
        ClientTls::read(vec![absolute(path.as_ref())])
    }

    fn read(files: Vec<PathBuf>) -> Result<ClientTls, ClientTlsError> {
        let loaded = LoadedTls::read(&files, None)?;
        Ok(ClientTls { files, loaded: Arc::new(Mutex::new(loaded)), server_name: None })
    }

    /// Adds a client certificate chain and its private key, both in PEM files. Nodes with `client.ca` log the
    /// client in as the role in the certificate's common name, without a password.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid, or rustls rejects the key or certificate.
    pub fn with_identity_files(
        mut self,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<ClientTls, ClientTlsError> {
        self.files.splice(1.., [certificate.as_ref(), key.as_ref()].map(absolute));
        let loaded = LoadedTls::read(&self.files, Some(&self.loaded.lock()))?;
        Ok(ClientTls { loaded: Arc::new(Mutex::new(loaded)), ..self })
    }

    /// Verifies every node's certificate against this name instead of the host or address connected to.
    ///
    /// # Errors
    ///
    /// Fails if `name` is neither a valid DNS name nor an IP address.
    pub fn with_server_name(mut self, name: &str) -> Result<ClientTls, ClientTlsError> {
        self.server_name = Some(server_name(name)?);
        Ok(self)
    }

    /// Creates a configuration that trusts no CA, only for probing whether a peer uses TLS.
    pub(crate) fn probe_only() -> Option<ClientTls> {
        ClientTls::read(Vec::new()).ok()
    }

    pub(crate) fn connector(&self) -> tokio_rustls::TlsConnector {
        let mut loaded = self.loaded.lock();
        if loaded.versions != versions(&self.files)
            && let Ok(changed) = LoadedTls::read(&self.files, Some(&loaded))
        {
            *loaded = changed;
        }
        Arc::clone(&loaded.config).into()
    }

    /// Returns the name that the certificate of the node at `host` must be valid for.
    pub(crate) fn name_for(&self, host: &str) -> Result<ServerName<'static>, ClientTlsError> {
        self.server_name.clone().map_or_else(|| server_name(host), Ok)
    }
}

impl LoadedTls {
    /// Reads the files of a [`ClientTls`]. Takes the CAs from `previous` if their file is unchanged.
    fn read(files: &[PathBuf], previous: Option<&LoadedTls>) -> Result<LoadedTls, ClientTlsError> {
        // Taken first, so that a change during the read is noticed later.
        let versions = versions(files);
        let authority = match previous.filter(|previous| previous.versions.first() == versions.first()) {
            Some(previous) => Arc::clone(&previous.authority),
            None => Arc::new(files.first().map_or(Ok(RootCertStore::empty()), |path| roots(path))?),
        };
        let config = match files {
            [_, certificate, key] => {
                let chain = certificates("client certificate", certificate)?;
                let key =
                    PrivateKeyDer::from_pem_file(key).map_err(|error| file("client key", key, error))?;
                builder(&authority)?.with_client_auth_cert(chain, key)?
            }
            _ => builder(&authority)?.with_no_client_auth(),
        };
        Ok(LoadedTls { versions, authority, config: Arc::new(config) })
    }
}

fn versions(files: &[PathBuf]) -> Vec<FileVersion> {
    let version = |path: &PathBuf| {
        let found = path.metadata().ok().filter(|found| found.is_file())?;
        Some((found.modified().ok()?, found.len()))
    };
    files.iter().map(version).collect()
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn roots(path: &Path) -> Result<RootCertStore, ClientTlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates("certificate authority", path)? {
        roots.add(certificate).map_err(|error| file("certificate authority", path, error))?;
    }
    Ok(roots)
}

fn server_name(name: &str) -> Result<ServerName<'static>, ClientTlsError> {
    ServerName::try_from(name.to_owned()).map_err(|_| ClientTlsError::ServerName(name.to_owned()))
}

fn builder(
    authority: &Arc<RootCertStore>,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>, ClientTlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(builder.with_root_certificates(Arc::clone(authority)))
}

fn file(what: &'static str, path: &Path, reason: impl fmt::Display) -> ClientTlsError {
    ClientTlsError::File { what, path: path.display().to_string(), reason: reason.to_string() }
}

fn certificates(what: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, ClientTlsError> {
    let all = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| file(what, path, error))?;
    if all.is_empty() {
        return Err(file(what, path, "the file contains no certificate"));
    }
    Ok(all)
}

/// Explains a TLS failure to the user, with a remedy where there is one. Returns `None` for an error below
/// the TLS layer.
pub(crate) fn explain_error(error: &std::io::Error, name: &str) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    Some(match error {
        error if indicates_plaintext_port(error) => {
            "the server does not use TLS on this port: connect without --tls-ca, or use its TLS port"
                .to_owned()
        }
        rustls::Error::InvalidCertificate(why) => explain_certificate_error(why, name),
        rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate: pass --tls-cert and --tls-key".to_owned()
        }
        rustls::Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::DecryptError
            | AlertDescription::CertificateExpired),
        ) => format!(
            "the server rejected the client certificate ({alert:?}): it must be valid now, and issued by a CA in the \
             node's client.ca"
        ),
        rustls::Error::AlertReceived(alert) => format!("the server rejected the TLS connection ({alert:?})"),
        other => format!("TLS failed: {other}"),
    })
}

/// Returns whether a handshake error proves that the peer uses TLS: it presented a certificate or sent a TLS
/// alert.
pub(crate) fn indicates_tls_peer(error: &std::io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    error.is_some_and(|error| !indicates_plaintext_port(error))
}

/// Returns whether the peer sent non-TLS data, or the alert that a node's plaintext port sends to TLS
/// clients.
fn indicates_plaintext_port(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidMessage(_) | rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)
    )
}

fn explain_certificate_error(why: &CertificateError, name: &str) -> String {
    let days = |from: u64, to: u64| match to.saturating_sub(from) / 86_400 {
        0 => "less than a day".to_owned(),
        1 => "a day".to_owned(),
        days => format!("{days} days"),
    };
    match why {
        // A bad signature also occurs if a different CA has the same name as the trusted one.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the server's certificate was not issued by the trusted CA (--tls-ca)".to_owned()
        }
        CertificateError::Expired => "the server's certificate has expired".to_owned(),
        CertificateError::ExpiredContext { time, not_after } => {
            format!("the server's certificate expired {} ago", days(not_after.as_secs(), time.as_secs()))
        }
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "the server's certificate is not valid yet and becomes valid in {}: check this machine's clock",
            days(time.as_secs(), not_before.as_secs())
        ),
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "the server's certificate is for {} and not for {name}: pass one of those names with \
             --tls-server-name",
            presented.iter().map(|name| bare_name(name)).collect::<Vec<_>>().join(", ")
        ),
        other => format!("the server's certificate is not trusted: {other}"),
    }
}

/// Extracts the name from rustls's `DnsName("n1")` or `IpAddress(127.0.0.1)` formatting.
fn bare_name(presented: &str) -> &str {
    let inner = presented.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(presented).trim_matches('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_names_are_shown_without_type_wrapper() {
        for (presented, shown) in
            [("DnsName(\"n1\")", "n1"), ("IpAddress(127.0.0.1)", "127.0.0.1"), ("n1", "n1")]
        {
            assert_eq!(bare_name(presented), shown);
        }
    }

    #[test]
    fn errors_name_the_unusable_file() {
        let error = ClientTls::from_ca_file("/nonexistent/ca.crt").unwrap_err().to_string();
        assert!(error.contains("certificate authority") && error.contains("/nonexistent/ca.crt"), "{error}");
        let empty = tempfile::NamedTempFile::new().unwrap();
        let error = ClientTls::from_ca_file(empty.path()).unwrap_err().to_string();
        assert!(error.contains("contains no certificate"), "{error}");
    }
}
