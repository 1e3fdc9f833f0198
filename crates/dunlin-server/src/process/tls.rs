//! Loads the configured TLS certificates, at startup and whenever an operator requests a reload.

use anyhow::anyhow;
use dunlin_node::certificates::{Certificate, CertificateRole, Certificates, LoadedCertificates};
use dunlin_node::config::Config;
use dunlin_node::runtime::system_time;
use dunlin_transport::quic::QuicTransport;
use dunlin_transport::tls::{TlsIdentity, Validity};
use parking_lot::RwLock;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, crypto::aws_lc_rs};

/// Certificates and keys that were loaded successfully.
pub(super) struct Credentials {
    pub identity: TlsIdentity,
    /// Certificate and key of the client ports and the admin port, if any of them uses TLS.
    pub clients: Option<Arc<CertifiedKey>>,
    pub loaded: LoadedCertificates,
}

impl Credentials {
    /// Reads all certificate and key files. Problems that would only make peers reject the node are recorded
    /// in `loaded`.
    ///
    /// # Errors
    ///
    /// Returns every problem that prevents the node from starting: unreadable or mismatched files, or a
    /// certificate for another node name.
    pub fn read(config: &Config) -> Result<Credentials, Vec<String>> {
        let paths = &config.internode;
        let mut errors = Vec::new();
        let mut loaded = LoadedCertificates::default();
        let identity = match TlsIdentity::from_files(&paths.ca, &paths.certificate, &paths.key) {
            Ok(identity) => {
                errors.extend(name_mismatch(config, &identity.name));
                if !identity.is_signed_by_own_ca() {
                    let (own, ca) = (paths.certificate.display(), paths.ca.display());
                    loaded.problems.push(format!(
                        "{own} was not issued by the certificate authority in {ca}: nodes would reject each \
                         other"
                    ));
                }
                let [own, ca] = identity.validity.clone();
                for (holder, validity) in [(CertificateRole::Node, own), (CertificateRole::Authority, ca)] {
                    loaded.certificates.push(Certificate { holder, validity });
                }
                loaded.notes.extend(readable_by_others(&paths.key));
                Some(identity)
            }
            Err(error) => {
                errors.push(format!(
                    "[internode] {error} (create certificates with `dunlin certs init` and `dunlin certs \
                     issue`)"
                ));
                None
            }
        };
        let mut clients = None;
        if config.client.tls || config.admin.tls {
            let pick = |own: &PathBuf, shared: &PathBuf| {
                if own.as_os_str().is_empty() { shared.clone() } else { own.clone() }
            };
            let certificate = pick(&config.client.certificate, &paths.certificate);
            let key = pick(&config.client.key, &paths.key);
            match load_client_certificate(&certificate, &key) {
                Ok((certified, validity)) => {
                    clients = Some(Arc::new(certified));
                    if certificate != paths.certificate {
                        loaded.certificates.push(Certificate { holder: CertificateRole::Clients, validity });
                        loaded.notes.extend(readable_by_others(&key).filter(|_| key != paths.key));
                    }
                }
                Err(error) => errors.push(format!("[client] {error}")),
            }
        }
        match identity {
            Some(identity) if errors.is_empty() => Ok(Credentials { identity, clients, loaded }),
            _ => Err(errors),
        }
    }
}

/// Returns an error message if the name in the certificate differs from `node.name`.
fn name_mismatch(config: &Config, certified: &str) -> Option<String> {
    let name = &config.node.name;
    (certified != name).then(|| {
        format!(
            "node.name is {name:?}, but internode.certificate was issued for {certified:?}: the two must match"
        )
    })
}

fn readable_by_others(key: &Path) -> Option<String> {
    use std::os::unix::fs::MetadataExt;
    let found = std::fs::metadata(key).ok()?;
    // Allow group read on root-owned files: that is how a non-root node reads them.
    let others = if found.uid() == 0 { 0o027 } else { 0o077 };
    (found.mode() & others != 0).then(|| {
        format!(
            "the private key {} is readable by users other than its owner: run chmod 600 on it, and replace \
             it if it may have been read",
            key.display()
        )
    })
}

fn load_client_certificate(certificate: &Path, key: &Path) -> anyhow::Result<(CertifiedKey, Validity)> {
    let validity = Validity::read("certificate", certificate)?;
    let chain =
        CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(
            |error| anyhow!("cannot read the certificate from {}: {error}", certificate.display()),
        )?;
    let secret = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| anyhow!("cannot read the key from {}: {error}", key.display()))?;
    let certified =
        CertifiedKey::from_der(chain, secret, &aws_lc_rs::default_provider()).map_err(|error| {
            anyhow!("certificate {} and key {} do not match: {error}", certificate.display(), key.display())
        })?;
    Ok((certified, validity))
}

/// Certificate presented to new client connections; replaceable at runtime.
#[derive(Debug)]
pub(super) struct ClientCertResolver(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for ClientCertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().clone())
    }
}

/// Builds the TLS acceptor of the client ports, and the handle for replacing its certificate. Internode TLS is set
/// up by the transport.
///
/// # Errors
///
/// Fails if the crypto provider does not support TLS 1.3.
pub(super) fn acceptor(
    certified: Arc<CertifiedKey>,
) -> anyhow::Result<(TlsAcceptor, Arc<ClientCertResolver>)> {
    let resolver = Arc::new(ClientCertResolver(RwLock::new(certified)));
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(resolver.clone());
    Ok((without_resumption(config), resolver))
}

/// Builds the TLS acceptor of the admin port, which presents the certificate of the client ports and asks for none.
///
/// # Errors
///
/// Fails if the crypto provider does not support TLS 1.3.
pub(super) fn admin_acceptor(resolver: Arc<ClientCertResolver>) -> anyhow::Result<TlsAcceptor> {
    let builder = rustls::ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(without_resumption(builder.with_no_client_auth().with_cert_resolver(resolver)))
}

/// Disables session resumption: a resumed session would skip checking the certificate and its dates.
fn without_resumption(mut config: rustls::ServerConfig) -> TlsAcceptor {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    TlsAcceptor::from(Arc::new(config))
}

/// Builds the node's [`Certificates`], with a callback that reloads them for the client ports and the
/// main worker's transport, whose certificates the other workers share.
pub(super) fn reloadable(
    config: &Config,
    loaded: LoadedCertificates,
    resolver: Option<Arc<ClientCertResolver>>,
    transport: &Arc<QuicTransport>,
) -> Certificates {
    let config = config.clone();
    let transport = transport.clone();
    let reload = move |before: &LoadedCertificates| {
        let Credentials { identity, clients, loaded } =
            Credentials::read(&config).map_err(|errors| errors.join("; "))?;
        // Ignore problems that the current certificates have too, so that they do not block a partial
        // fix.
        let present = before.rejection_reasons(system_time());
        let mut rejections = loaded.rejection_reasons(system_time());
        rejections.retain(|rejection| !present.contains(rejection));
        if !rejections.is_empty() {
            return Err(rejections.join("; "));
        }
        transport.reload(identity).map_err(|error| error.to_string())?;
        if let (Some(resolver), Some(clients)) = (&resolver, clients) {
            *resolver.0.write() = clients;
        }
        Ok(loaded)
    };
    Certificates::new(loaded, Box::new(reload))
}
