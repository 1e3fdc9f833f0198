//! Verification of peer certificates, with rejection reasons that name the certificate's subject.

use super::certificates::{TlsIdentityError, date, peer_name, unusable};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum length of a name quoted from an untrusted certificate, in characters.
const NAME_CHARS_MAX: usize = 64;

/// Role of the peer in a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerRole {
    /// This node dialled the peer, which is the TLS server.
    Dialled,
    /// The peer dialled this node and is the TLS client.
    Dialling,
}

/// Trust store: the certificate authorities (CAs) that a node trusts.
#[derive(Debug)]
pub(super) struct NodeTrustStore {
    file: PathBuf,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    diallers: Arc<dyn ClientCertVerifier>,
}

impl NodeTrustStore {
    pub(super) fn new(
        file: &Path,
        authorities: &[CertificateDer<'static>],
    ) -> Result<NodeTrustStore, TlsIdentityError> {
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority.clone())?;
        }
        let diallers = WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), provider())
            .build()
            .map_err(unusable)?;
        let algorithms = provider().signature_verification_algorithms;
        Ok(NodeTrustStore { file: file.to_owned(), roots, algorithms, diallers })
    }

    /// Checks that a peer's certificate was issued by a trusted CA, is valid at `now`, and has a DNS name.
    pub(super) fn verify(
        &self,
        peer: PeerRole,
        cert: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let verified = match peer {
            PeerRole::Dialled => {
                let parsed = ParsedCertificate::try_from(cert)?;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    rest,
                    now,
                    self.algorithms.all,
                )
            }
            PeerRole::Dialling => self.diallers.verify_client_cert(cert, rest, now).map(drop),
        };

        verified.map_err(|error| match error {
            // All Dunlin CAs have the same name, so a certificate from another CA shows up as a bad
            // signature.
            Error::InvalidCertificate(CertificateError::BadSignature) => {
                CertificateError::UnknownIssuer.into()
            }
            other => other,
        })?;

        match peer_name(std::slice::from_ref(cert)) {
            Some(_) => Ok(()),
            None => Err(CertificateError::NotValidForName.into()),
        }
    }

    /// Returns a human-readable explanation of why a certificate was rejected.
    pub(super) fn describe_rejection(&self, cert: &CertificateDer<'_>, error: &Error) -> String {
        let name = peer_name(std::slice::from_ref(cert)).unwrap_or_else(|| Arc::from("an unnamed node"));
        // The name is untrusted: escape it so that it cannot inject terminal controls or fake log lines.
        let subject: String = name.escape_default().take(NAME_CHARS_MAX).collect();
        let seconds = |time: &UnixTime| date(i64::try_from(time.as_secs()).unwrap_or(i64::MAX));

        match error {
            Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
                format!("the certificate of {subject} expired on {}", seconds(not_after))
            }
            Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
                format!("the certificate of {subject} is not valid before {}", seconds(not_before))
            }
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                format!(
                    "the certificate of {subject} was issued by a CA that is not in {}",
                    self.file.display()
                )
            }
            Error::InvalidCertificate(CertificateError::NotValidForName) => {
                "the certificate has no DNS name, which is required as the node name".to_owned()
            }
            other => format!("the certificate of {subject} cannot be accepted: {other}"),
        }
    }
}

/// Verifier of the peer's certificate in one handshake; records the reason for a rejection.
#[derive(Debug)]
pub(crate) struct PeerCertVerifier {
    trust: Arc<NodeTrustStore>,
    rejection: Mutex<Option<String>>,
}

impl PeerCertVerifier {
    pub(super) fn new(trust: Arc<NodeTrustStore>) -> PeerCertVerifier {
        PeerCertVerifier { trust, rejection: Mutex::default() }
    }

    /// Returns why the peer's certificate was rejected, if it was.
    pub(crate) fn rejection(&self) -> Option<String> {
        self.rejection.lock().clone()
    }

    fn verify_and_record(
        &self,
        peer: PeerRole,
        cert: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.trust
            .verify(peer, cert, rest, now)
            .inspect_err(|error| *self.rejection.lock() = Some(self.trust.describe_rejection(cert, error)))
    }
}

impl ServerCertVerifier for PeerCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_and_record(PeerRole::Dialled, end_entity, intermediates, now)
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signed, &self.trust.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerCertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.diallers.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_and_record(PeerRole::Dialling, end_entity, intermediates, now)
            .map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// Returns the aws-lc-rs crypto provider with AES-128-GCM preferred, which is the fastest suite here and
/// matches the strength of the handshake.
pub(super) fn provider() -> Arc<CryptoProvider> {
    use rustls::crypto::aws_lc_rs::{self, cipher_suite, kx_group};
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    // The default order depends on a Cargo feature of rustls, which any dependency can enable.
    provider.kx_groups =
        vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1, kx_group::X25519MLKEM768];
    Arc::new(provider)
}
