//! Loads the configured TLS certificates, at startup and whenever an operator requests a reload.

use super::risks::readable_by_others;
use anyhow::anyhow;
use dunlin_frontend::SharedAcceptor;
use dunlin_node::certificates::{Certificate, CertificateRole, Certificates, LoadedCertificates};
use dunlin_node::config::{ClientSection, Config};
use dunlin_node::runtime::system_time;
use dunlin_transport::quic::QuicTransport;
use dunlin_transport::tls::{TlsIdentity, Validity, read_certificates};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};

/// Certificates and keys that were loaded successfully.
pub(super) struct Credentials {
    pub identity: TlsIdentity,
    pub ports: PortAcceptors,
    pub loaded: LoadedCertificates,
}

/// The TLS acceptors of the ports that use TLS over TCP. Internode TLS is set up by the transport.
#[derive(Clone, Default)]
pub(super) struct PortAcceptors {
    pub clients: Option<SharedAcceptor>,
    pub admin: Option<SharedAcceptor>,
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
                loaded.notes.extend(readable_by_others("the private key", &paths.key));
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

        let mut ports = PortAcceptors::default();
        if config.client.tls || config.admin.tls {
            let pick = |own: &PathBuf, shared: &PathBuf| {
                if own.as_os_str().is_empty() { shared.clone() } else { own.clone() }
            };
            let certificate = pick(&config.client.certificate, &paths.certificate);
            let key = pick(&config.client.key, &paths.key);

            let read = load_client_certificate(&certificate, &key)
                .and_then(|(certified, validity)| Ok((acceptors(config, &Arc::new(certified))?, validity)));
            match read {
                Ok((acceptors, validity)) => {
                    ports = acceptors;
                    if certificate != paths.certificate {
                        loaded.certificates.push(Certificate { holder: CertificateRole::Clients, validity });
                        loaded
                            .notes
                            .extend(readable_by_others("the private key", &key).filter(|_| key != paths.key));
                    }
                }
                Err(error) => errors.push(format!("[client] {error}")),
            }
        }

        match identity {
            Some(identity) if errors.is_empty() => Ok(Credentials { identity, ports, loaded }),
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

fn load_client_certificate(certificate: &Path, key: &Path) -> anyhow::Result<(CertifiedKey, Validity)> {
    let chain = read_certificates("certificate", certificate)?;
    let validity = Validity::of("certificate", certificate, &chain)?;
    let secret = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| anyhow!("cannot read the key from {}: {error}", key.display()))?;
    let certified =
        CertifiedKey::from_der(chain, secret, &aws_lc_rs::default_provider()).map_err(|error| {
            anyhow!("certificate {} and key {} do not match: {error}", certificate.display(), key.display())
        })?;
    Ok((certified, validity))
}

/// Builds the acceptors of the ports that use TLS. All present `certified`; only the client ports ask for a
/// certificate or accept TLS 1.2.
fn acceptors(config: &Config, certified: &Arc<CertifiedKey>) -> anyhow::Result<PortAcceptors> {
    let build = |versions: &[&'static SupportedProtocolVersion], verifier: Arc<dyn ClientCertVerifier>| {
        let mut tls = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified.clone())));
        // Disable session resumption: a resumed session would skip checking the certificates and their dates.
        tls.session_storage = Arc::new(NoServerSessionStorage {});
        tls.send_tls13_tickets = 0;
        anyhow::Ok(SharedAcceptor::new(TlsAcceptor::from(Arc::new(tls)).into()))
    };
    let versions = if config.client.allow_tls_1_2 { vec![&TLS13, &TLS12] } else { vec![&TLS13] };
    let verifier = client_verifier(&config.client)?;
    Ok(PortAcceptors {
        clients: config.client.tls.then(|| build(&versions, verifier)).transpose()?,
        admin: config
            .admin
            .tls
            .then(|| build(&[&TLS13], WebPkiClientVerifier::no_client_auth()))
            .transpose()?,
    })
}

/// Builds the verifier of client certificates from `client.ca`.
fn client_verifier(client: &ClientSection) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    if client.ca.as_os_str().is_empty() {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let mut roots = RootCertStore::empty();
    for authority in read_certificates("CA", &client.ca)? {
        roots
            .add(authority)
            .map_err(|error| anyhow!("cannot use the CA in {}: {error}", client.ca.display()))?;
    }
    let builder =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(aws_lc_rs::default_provider()));
    Ok(if client.require_certificate { builder } else { builder.allow_unauthenticated() }.build()?)
}

/// Builds the node's [`Certificates`], with a callback that reloads them for the `open` ports and the
/// main worker's transport, whose certificates the other workers share.
pub(super) fn reloadable(
    config: &Config,
    loaded: LoadedCertificates,
    open: PortAcceptors,
    transport: &Arc<QuicTransport>,
) -> Certificates {
    let config = config.clone();
    let transport = transport.clone();

    let reload = move |before: &LoadedCertificates| {
        let Credentials { identity, ports, loaded } =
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
        for (port, new) in [(&open.clients, ports.clients), (&open.admin, ports.admin)] {
            if let (Some(port), Some(new)) = (port, new) {
                *port.write() = new.read().clone();
            }
        }
        Ok(loaded)
    };

    Certificates::new(loaded, Box::new(reload))
}
