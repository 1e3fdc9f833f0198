//! Internode TLS: version 1.3 only, with both sides presenting a certificate from the cluster's CA.
//!
//! The dialling side checks that the peer's certificate was issued by the CA, but not that it matches the
//! dialled address: addresses change, and the membership layer binds a node's name to its host id. The
//! accepting side passes the peer's name to the handler with every call.
//!
//! Session resumption is disabled, because a resumed session skips certificate verification and would miss an
//! expired certificate. [`verifier`] verifies certificates; [`Validity`] reports on their validity periods.

mod certificates;
mod verifier;

pub(crate) use certificates::peer_name;
pub use certificates::{ClientSubject, ExpiryStage, TlsIdentityError, Validity, read_certificates};
pub(crate) use verifier::{PeerCertVerifier, PeerRole};

use certificates::{date, unreadable, unusable};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use verifier::{NodeTrustStore, provider};

/// ALPN protocol name. Its number is the protocol version; development builds used other names.
const ALPN: &[u8] = b"dunlin-cluster/6";
/// Server name sent in the handshake; it is never verified.
pub(crate) const SERVER_NAME: &str = "dunlin";

/// TLS alert codes (RFC 8446 section 6).
const CERTIFICATE_EXPIRED: u8 = 45;
const UNKNOWN_CA: u8 = 48;

/// A node's certificate with its key, and the CA it trusts.
#[derive(Debug)]
pub struct TlsIdentity {
    trust: Arc<NodeTrustStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// Node name: the first DNS name in its certificate.
    pub name: Arc<str>,
    /// Validity periods of the node's certificate and of the CA, in that order.
    pub validity: [Validity; 2],
}

impl TlsIdentity {
    /// Loads the identity from the PEM files of the CA, the node's certificate and its private key.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid, the certificate has no DNS name, or the key does not match
    /// the certificate.
    pub fn from_files(ca: &Path, cert: &Path, key: &Path) -> Result<TlsIdentity, TlsIdentityError> {
        let authorities = read_certificates("CA", ca)?;
        let chain = read_certificates("certificate", cert)?;
        let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable("key", key, error))?;
        let shown = cert.display();
        let name = peer_name(&chain).ok_or_else(|| {
            TlsIdentityError(format!(
                "certificate {shown} has no DNS name, which is required as the node name"
            ))
        })?;
        let validity = [Validity::of("certificate", cert, &chain)?, Validity::of("CA", ca, &authorities)?];
        let trust = Arc::new(NodeTrustStore::new(ca, &authorities)?);
        let identity = TlsIdentity { trust, chain, key: secret, name, validity };
        identity.server_config().map_err(|error| {
            TlsIdentityError(format!("certificate {shown} and key {} do not match: {error}", key.display()))
        })?;
        Ok(identity)
    }

    /// Returns whether the node's certificate was signed by the CA it trusts, ignoring expiry. If not, nodes
    /// with this configuration would reject each other.
    pub fn is_signed_by_own_ca(&self) -> bool {
        let Some((cert, rest)) = self.chain.split_first() else { return false };
        let first = u64::try_from(self.validity[0].from_s).unwrap_or(0);
        let then = UnixTime::since_unix_epoch(Duration::from_secs(first));
        self.trust.verify(PeerRole::Dialled, cert, rest, then).is_ok()
    }

    /// Verifies a peer's certificate chain at time `now`; the error explains why it was rejected.
    pub(crate) fn verify_peer(
        &self,
        peer: PeerRole,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), String> {
        let Some((cert, rest)) = chain.split_first() else { return Err("no certificate".to_owned()) };
        self.trust.verify(peer, cert, rest, now).map_err(|error| self.trust.describe_rejection(cert, &error))
    }

    /// Returns the remaining validity of a peer's certificate chain.
    pub(crate) fn remaining_validity(chain: &[CertificateDer<'_>], now: UnixTime) -> Duration {
        let until_s =
            Validity::of("certificate", Path::new(""), chain).map_or(0, |validity| validity.until_s);
        Duration::from_secs(u64::try_from(until_s).unwrap_or(0).saturating_sub(now.as_secs()))
    }

    /// Explains a TLS alert with which a peer rejected this node's certificate. Returns `None` if the alert
    /// is not about the certificate.
    pub(crate) fn explain_alert(&self, alert: u8, now: UnixTime) -> Option<String> {
        let own = &self.validity[0];
        let file = own.file.display();
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);

        Some(match alert {
            CERTIFICATE_EXPIRED if own.stage(now_s) >= ExpiryStage::NotYet => {
                format!("the peer rejected this node's certificate: {}", own.warning(now_s)?)
            }
            CERTIFICATE_EXPIRED => format!(
                "the peer rejected this node's certificate {file} as expired or not yet valid, although it \
                 is valid from {} until {}: check the clocks of both nodes",
                date(own.from_s),
                date(own.until_s)
            ),
            UNKNOWN_CA => format!(
                "the peer rejected this node's certificate: {file} was issued by a CA that the peer does \
                 not trust"
            ),
            // Bad, unsupported, revoked or unknown certificate; access denied; invalid signature.
            42..=46 | 49 | 51 => {
                format!("the peer rejected this node's certificate {file} (TLS alert {alert})")
            }
            _ => return None,
        })
    }

    /// Derives a secret for the purpose `label` from the node's private key. It is unique to this node and
    /// stable across restarts.
    pub(crate) fn derive_key(&self, label: &str) -> [u8; 32] {
        blake3::derive_key(label, self.key.secret_der())
    }

    /// Builds the TLS configuration for one incoming handshake, with its verifier.
    pub(crate) fn server_config(
        &self,
    ) -> Result<(QuicServerConfig, Arc<PeerCertVerifier>), TlsIdentityError> {
        let verifier = Arc::new(PeerCertVerifier::new(self.trust.clone()));
        let mut config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        // Disable 0-RTT, because early data can be replayed.
        config.max_early_data_size = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok((QuicServerConfig::try_from(config).map_err(unusable)?, verifier))
    }

    /// Builds the TLS configuration for one outgoing handshake, with its verifier.
    pub(crate) fn client_config(
        &self,
    ) -> Result<(QuicClientConfig, Arc<PeerCertVerifier>), TlsIdentityError> {
        let verifier = Arc::new(PeerCertVerifier::new(self.trust.clone()));
        let mut config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.enable_early_data = false;
        config.resumption = Resumption::disabled();
        Ok((QuicClientConfig::try_from(config).map_err(unusable)?, verifier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certs;

    #[test]
    fn protocol_name_is_that_of_the_first_release() {
        assert_eq!(
            ALPN, b"dunlin-cluster/6",
            "nodes of earlier releases could not connect: see docs/operating/upgrade.md"
        );
    }

    #[test]
    fn client_certificate_names_a_role_and_is_not_accepted_as_a_node() {
        let dir = tempfile::tempdir().unwrap();
        certs::init_ca(dir.path()).unwrap();
        let node = certs::issue(dir.path(), "n1", &[]).unwrap();
        let identity = TlsIdentity::from_files(&node.ca, &node.cert, &node.key).unwrap();
        let chain =
            read_certificates("certificate", &certs::issue_client(dir.path(), "n1").unwrap().cert).unwrap();
        let subject = ClientSubject::of_certificate(&chain[0]).unwrap();
        assert_eq!(subject.role, "n1");
        let now = UnixTime::since_unix_epoch(Duration::from_secs(subject.until_s.cast_unsigned() - 3600));
        for peer in [PeerRole::Dialled, PeerRole::Dialling] {
            assert_eq!(identity.verify_peer(peer, &identity.chain, now), Ok(()));
            assert!(identity.verify_peer(peer, &chain, now).is_err());
        }
    }

    #[test]
    fn mismatched_or_missing_files_are_reported() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for dir in [&one, &other] {
            certs::init_ca(dir.path()).unwrap();
        }
        let files = certs::issue(one.path(), "n1", &[]).unwrap();
        let foreign = certs::issue(other.path(), "n1", &[]).unwrap();
        let read = |ca: &Path, key: &Path| TlsIdentity::from_files(ca, &files.cert, key);
        assert!(read(&files.ca, &files.key).unwrap().is_signed_by_own_ca());
        assert!(!read(&foreign.ca, &files.key).unwrap().is_signed_by_own_ca());
        for (key, expected) in [(&*foreign.key, "do not match"), (Path::new("/nowhere.key"), "/nowhere.key")]
        {
            let error = read(&files.ca, key).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
