//! TLS for the driver. Unlike Dunlin's own clients it also offers TLS 1.2, which many Cassandra clusters require.

use crate::args::ClusterAccess;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// Returns the TLS configuration, or `None` for unencrypted connections.
pub(crate) fn client_config(access: &ClusterAccess) -> Result<Option<Arc<ClientConfig>>> {
    let Some(ca) = &access.tls_ca else { return Ok(None) };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca)? {
        roots.add(certificate).with_context(|| format!("invalid certificate in {}", ca.display()))?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = if access.tls_any_name {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(IssuerVerifier { roots, algorithms }))
    } else {
        builder.with_root_certificates(roots)
    };
    let Some((certificate, key)) = &access.tls_identity else {
        return Ok(Some(Arc::new(builder.with_no_client_auth())));
    };
    let key = PrivateKeyDer::from_pem_file(key)
        .with_context(|| format!("cannot read a private key from {}", key.display()))?;
    let config = builder
        .with_client_auth_cert(certificates(certificate)?, key)
        .with_context(|| format!("cannot use the client certificate {}", certificate.display()))?;
    Ok(Some(Arc::new(config)))
}

/// Says what may help after a failed handshake. `prefix` is the first word of the options' names.
pub(crate) fn handshake_hint(error: &Error, prefix: &str) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
            format!("--{prefix}-tls-any-name accepts it")
        }
        Error::InvalidCertificate(CertificateError::Other(_)) => {
            "check that the node's certificate has X.509 version 3 and is not marked as a CA".to_owned()
        }
        Error::InvalidCertificate(_) => format!("check --{prefix}-tls-ca"),
        Error::AlertReceived(_) => format!(
            "the node may require a --{prefix}-tls-cert that it trusts, and must allow TLS 1.3, or TLS 1.2 with \
             ECDHE and AES-GCM or ChaCha20"
        ),
        _ => format!("omit --{prefix}-tls-ca if this port does not use TLS"),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let all: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .with_context(|| format!("cannot read certificates from {}", path.display()))?;
    ensure!(
        !all.is_empty(),
        "{} has no PEM certificate; export one from a Java keystore with `keytool -exportcert -rfc`",
        path.display()
    );
    Ok(all)
}

/// Verifies a certificate's chain but not its names. The driver knows a node only by its IP address.
#[derive(Debug)]
struct IssuerVerifier {
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for IssuerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = certificate.try_into()?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_rustls::rustls::{AlertDescription, InvalidMessage, OtherError};

    #[test]
    fn the_hint_depends_on_why_the_handshake_failed() {
        let unusable = CertificateError::Other(OtherError(Arc::new(std::fmt::Error)));
        for (error, hint) in [
            (Error::AlertReceived(AlertDescription::HandshakeFailure), "--from-tls-cert"),
            (Error::InvalidCertificate(unusable), "version 3"),
            (Error::InvalidCertificate(CertificateError::UnknownIssuer), "check --from-tls-ca"),
            (Error::InvalidMessage(InvalidMessage::InvalidContentType), "omit --from-tls-ca"),
        ] {
            assert!(handshake_hint(&error, "from").contains(hint), "{error}");
        }
    }
}
