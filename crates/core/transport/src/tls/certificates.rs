//! Certificates in PEM files: their node names, validity periods and expiry warnings.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

const DAY_S: i64 = 24 * 3600;

/// Error from loading or using a node's TLS identity, with a message meant for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsIdentityError(pub(super) String);

impl From<rustls::Error> for TlsIdentityError {
    fn from(error: rustls::Error) -> TlsIdentityError {
        unusable(error)
    }
}

/// Returns the error for a certificate, key or CA that the TLS library has rejected.
pub(super) fn unusable(reason: impl Display) -> TlsIdentityError {
    TlsIdentityError(format!("the certificate cannot be used: {reason}"))
}

/// Returns the error for a file that is unreadable or is not the expected kind of PEM. `what` names its role.
pub(super) fn unreadable(what: &str, path: &Path, reason: impl Display) -> TlsIdentityError {
    TlsIdentityError(format!("cannot read the {what} from {}: {reason}", path.display()))
}

/// Returns a peer's node name: the first DNS name in its certificate.
pub(crate) fn peer_name(chain: &[CertificateDer<'_>]) -> Option<Arc<str>> {
    let (_, cert) = X509Certificate::from_der(chain.first()?.as_ref()).ok()?;
    let names = cert.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => Some(Arc::from(*name)),
        _ => None,
    })
}

/// The subject of a client's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientSubject {
    /// The subject's common name (CN), which names a role.
    pub role: String,
    /// Last valid second of the certificate, in Unix time.
    pub until_s: i64,
}

impl ClientSubject {
    /// Reads the subject of a certificate that has been verified. Returns `None` unless it has exactly one common name.
    pub fn of_certificate(certificate: &CertificateDer<'_>) -> Option<ClientSubject> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let mut names = parsed.subject().iter_common_name();
        let role = names.next()?.as_str().ok()?.to_owned();
        let until_s = parsed.validity().not_after.timestamp();
        names.next().is_none().then_some(ClientSubject { role, until_s })
    }
}

/// Reads all certificates of a PEM file. `what` names the file's role in error messages.
///
/// # Errors
///
/// Fails if the file is unreadable or contains no certificate.
pub fn read_certificates(what: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsIdentityError> {
    let certificates = CertificateDer::pem_file_iter(path)
        .and_then(|items| items.collect::<Result<Vec<_>, _>>())
        .map_err(|error| unreadable(what, path, error))?;
    if certificates.is_empty() {
        return Err(unreadable(what, path, "the file contains no certificate"));
    }
    Ok(certificates)
}

/// Period during which all certificates in a PEM file are valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Validity {
    /// Path of the PEM file.
    pub file: PathBuf,
    /// First valid second, in Unix time.
    pub from_s: i64,
    /// Last valid second, in Unix time.
    pub until_s: i64,
}

/// Expiry status of a certificate, ordered from least to most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpiryStage {
    /// The certificate is valid for more than 30 days.
    Good,
    /// The certificate expires within 30 days.
    Month,
    /// The certificate expires within 7 days.
    Week,
    /// The certificate expires within one day.
    Day,
    /// The certificate is not valid yet: the clock is behind, or it was issued for a later date.
    NotYet,
    /// The certificate has expired.
    Expired,
}

impl Validity {
    /// Returns the validity period of the certificates from `file`. `what` names the file's role in error messages.
    ///
    /// # Errors
    ///
    /// Fails if a certificate is malformed.
    pub fn of(
        what: &str,
        file: &Path,
        certificates: &[CertificateDer<'_>],
    ) -> Result<Validity, TlsIdentityError> {
        let mut all = Validity { file: file.to_owned(), from_s: i64::MIN, until_s: i64::MAX };
        for certificate in certificates {
            let (_, parsed) =
                X509Certificate::from_der(certificate).map_err(|error| unreadable(what, file, error))?;
            all.from_s = all.from_s.max(parsed.validity().not_before.timestamp());
            all.until_s = all.until_s.min(parsed.validity().not_after.timestamp());
        }
        Ok(all)
    }

    /// Returns the expiry time as a human-readable timestamp.
    pub fn until(&self) -> String {
        date(self.until_s)
    }

    /// Returns the expiry status at `now_s`, in Unix seconds.
    pub fn stage(&self, now_s: i64) -> ExpiryStage {
        match self.until_s.saturating_sub(now_s) {
            _ if now_s < self.from_s => ExpiryStage::NotYet,
            ..0 => ExpiryStage::Expired,
            left if left <= DAY_S => ExpiryStage::Day,
            left if left <= 7 * DAY_S => ExpiryStage::Week,
            left if left <= 30 * DAY_S => ExpiryStage::Month,
            _ => ExpiryStage::Good,
        }
    }

    /// Returns a warning with the file name and date if the certificate is expiring, expired or not yet valid
    /// at `now_s`.
    pub fn warning(&self, now_s: i64) -> Option<String> {
        let file = self.file.display();
        let from = date(self.from_s);
        let until = date(self.until_s);
        match self.stage(now_s) {
            ExpiryStage::Good => None,
            ExpiryStage::NotYet => Some(format!(
                "{file} is not valid before {from}: check whether this machine's clock is behind"
            )),
            ExpiryStage::Expired => Some(format!("{file} expired on {until}")),
            _ => {
                let days = (self.until_s - now_s) / DAY_S;
                let left = if days == 1 { "1 day".to_owned() } else { format!("{days} days") };
                Some(format!("{file} expires on {until}, in {left}"))
            }
        }
    }
}

/// Formats Unix seconds as a human-readable UTC timestamp.
pub(super) fn date(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or_else(|_| format!("{seconds} s"), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_stage_and_warning_follow_the_remaining_time() {
        let until_s = 1_766_000_000;
        let validity = Validity { file: "certs/n1.crt".into(), from_s: until_s - 90 * DAY_S, until_s };
        for (days_left, stage, expected) in [
            (91, ExpiryStage::NotYet, Some("certs/n1.crt is not valid before 2025-09-18T19:33:20Z")),
            (31, ExpiryStage::Good, None),
            (30, ExpiryStage::Month, Some("certs/n1.crt expires on 2025-12-17T19:33:20Z, in 30 days")),
            (7, ExpiryStage::Week, Some("in 7 days")),
            (1, ExpiryStage::Day, Some("in 1 day")),
            (0, ExpiryStage::Day, Some("in 0 days")),
            (-1, ExpiryStage::Expired, Some("certs/n1.crt expired on 2025-12-17T19:33:20Z")),
        ] {
            let now = until_s - days_left * DAY_S;
            assert_eq!(validity.stage(now), stage, "{days_left}");
            let warning = validity.warning(now);
            assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()), "{days_left}");
        }
    }
}
