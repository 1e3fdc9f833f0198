//! Creation of the cluster's certificate authority (CA) and of node and client certificates, as PEM files in
//! one directory.
//!
//! `ca.crt` is distributed to every node; `ca.key` stays on the machine that issues certificates.
//! `<name>.crt` and `<name>.key` belong to the node with that name, which is the certificate's first DNS
//! name. `<role>.client.crt` and `<role>.client.key` belong to a client; without a DNS name, no node accepts them
//! from a peer. Keys are ECDSA P-256, in files readable only by their owner.

// This is operator tooling, not part of a running node: it needs the real clock and file system.
#![allow(clippy::disallowed_methods)]

use crate::tls::Validity;
use dunlin_types::schema::role::SUPERUSER;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rcgen::{ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType};
use std::fs::OpenOptions;
use std::io::Write;
use std::net::IpAddr;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Validity period of a new CA certificate (ten years).
pub const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Validity period of a new node or client certificate (two years).
pub const NODE_VALIDITY: Duration = Duration::from_secs(2 * 365 * 24 * 3600);
/// Permissions of a private key, and of a certificate before the umask applies.
const SECRET_MODE: u32 = 0o600;
const PUBLIC_MODE: u32 = 0o666;

/// Error from creating a CA or a certificate. Files written before the failure are left in place.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CertsError {
    /// The directory already contains a CA, which is never overwritten.
    #[error("{} already exists, and a CA is never overwritten: add a node with `dunlin certs issue NAME`, or use \
             another --dir for a new cluster", .0.display())]
    CaExists(PathBuf),
    /// The directory has no CA key to sign with.
    #[error("{} has no ca.key: name the CA's directory with --dir, or create a new cluster's CA with \
             `dunlin certs init --dir {}`", .0.display(), .0.display())]
    NoCa(PathBuf),
    /// A file could not be read or written.
    #[error("cannot {action} {}: {source}", path.display())]
    File {
        /// Operation that failed, such as `read` or `write`.
        action: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Underlying I/O error.
        source: std::io::Error,
    },
    /// The node name is invalid.
    #[error(
        "invalid node name {0:?}: use 1 to 63 letters, digits, `-`, `_` or `.`, starting with a letter or \
         digit, and not `ca`"
    )]
    Name(String),
    /// The role cannot have a certificate from this module.
    #[error(
        "cannot issue a certificate for role {0:?}: use 1 to 63 letters, digits, `-` or `_`, and not `admin`, which logs \
         in only with its password"
    )]
    Role(String),
    /// A host is not valid as a subject alternative name.
    #[error("{0:?} is neither an IP address nor a valid host name")]
    Host(String),
    /// Key generation, parsing of the CA files, or signing failed.
    #[error("cannot create the certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// Paths of the TLS files that a node or a client needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFiles {
    /// Path of the cluster's CA certificate.
    pub ca: PathBuf,
    /// Path of the node's certificate.
    pub cert: PathBuf,
    /// Path of the node's private key.
    pub key: PathBuf,
}

/// Creates a new CA as `ca.crt` and `ca.key` in `dir`, creating the directory if needed.
///
/// # Errors
///
/// Fails if either file already exists, or if generating or writing them fails.
pub fn init_ca(dir: &Path) -> Result<(), CertsError> {
    std::fs::create_dir_all(dir).map_err(failed("create", dir))?;
    let (cert_path, key_path) = (dir.join("ca.crt"), dir.join("ca.key"));
    for path in [&cert_path, &key_path] {
        if path.exists() {
            return Err(CertsError::CaExists(path.clone()));
        }
    }
    let key = KeyPair::generate()?;
    let mut params = params_valid(from_now(CA_VALIDITY));
    params.distinguished_name.push(DnType::CommonName, "Dunlin cluster CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let cert = params.self_signed(&key)?;
    write(&key_path, &key.serialize_pem(), SECRET_MODE)?;
    write(&cert_path, &cert.pem(), PUBLIC_MODE)
}

/// Issues or renews the certificate of node `name`, signed by the CA in `dir`. `hosts` lists additional IP
/// addresses and host names to include.
///
/// # Errors
///
/// Fails if the name or a host is invalid, the CA cannot be read, or the certificate cannot be signed or
/// written.
pub fn issue(dir: &Path, name: &str, hosts: &[String]) -> Result<NodeFiles, CertsError> {
    issue_valid(dir, name, hosts, from_now(NODE_VALIDITY))
}

/// Issues a certificate like [`issue`], but with an explicit validity period, for testing expired and
/// not-yet-valid certificates.
///
/// # Errors
///
/// Fails in the same cases as [`issue`].
pub fn issue_valid(
    dir: &Path,
    name: &str,
    hosts: &[String],
    valid: Range<SystemTime>,
) -> Result<NodeFiles, CertsError> {
    check_name(name)?;
    let mut params = params_valid(valid);
    params.distinguished_name.push(DnType::CommonName, name);
    params.subject_alt_names.push(dns_name(name)?);
    for host in hosts {
        let san = match host.parse::<IpAddr>() {
            Ok(ip) => SanType::IpAddress(ip),
            Err(_) => dns_name(host)?,
        };
        if !params.subject_alt_names.contains(&san) {
            params.subject_alt_names.push(san);
        }
    }
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    sign(dir, name, params)
}

/// Issues or renews a certificate with which a client logs in as `role`, signed by the CA in `dir`.
///
/// # Errors
///
/// Fails if the role's name is unsuitable, the CA cannot be read, or the certificate cannot be signed or written.
pub fn issue_client(dir: &Path, role: &str) -> Result<NodeFiles, CertsError> {
    let is_plain = role.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    if !is_plain || !(1..=63).contains(&role.len()) || role == SUPERUSER {
        return Err(CertsError::Role(role.to_owned()));
    }
    let mut params = params_valid(from_now(NODE_VALIDITY));
    params.distinguished_name.push(DnType::CommonName, role);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(dir, &format!("{role}.client"), params)
}

/// Writes a new key and its certificate, signed by the CA in `dir`, to `<name>.key` and `<name>.crt` there.
fn sign(dir: &Path, name: &str, mut params: CertificateParams) -> Result<NodeFiles, CertsError> {
    let (ca, ca_key) = (dir.join("ca.crt"), dir.join("ca.key"));
    if matches!(ca_key.try_exists(), Ok(false)) {
        return Err(CertsError::NoCa(dir.to_owned()));
    }
    let ca_key = KeyPair::from_pem(&read(&ca_key)?)?;
    let issuer = Issuer::from_ca_cert_pem(&read(&ca)?, ca_key)?;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let key = KeyPair::generate()?;
    let cert = params.signed_by(&key, &issuer)?;

    let files = NodeFiles { ca, cert: dir.join(format!("{name}.crt")), key: dir.join(format!("{name}.key")) };
    write(&files.key, &key.serialize_pem(), SECRET_MODE)?;
    write(&files.cert, &cert.pem(), PUBLIC_MODE)?;
    Ok(files)
}

/// Returns a validity period that starts one day ago, to tolerate nodes whose clocks are behind.
fn from_now(validity: Duration) -> Range<SystemTime> {
    let now = SystemTime::now();
    now - DAY..now + validity
}

/// Returns the creation time of a CA in Unix seconds, if its validity period matches those that [`init_ca`]
/// creates.
pub fn ca_created_at_s(ca: &Validity) -> Option<i64> {
    let span = (CA_VALIDITY + DAY).as_secs().cast_signed();
    (ca.until_s - ca.from_s == span).then(|| ca.from_s + DAY.as_secs().cast_signed())
}

fn params_valid(valid: Range<SystemTime>) -> CertificateParams {
    let date = |time: SystemTime| {
        rcgen::date_time_ymd(1970, 1, 1) + time.duration_since(UNIX_EPOCH).unwrap_or_default()
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.not_before = date(valid.start);
    params.not_after = date(valid.end);
    params
}

fn check_name(name: &str) -> Result<(), CertsError> {
    let good = (1..=63).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
        && name.as_bytes()[0].is_ascii_alphanumeric()
        && !name.ends_with('.')
        && !name.contains("..")
        // On a file system that ignores case, `CA.key` would replace the CA's key too.
        && !name.eq_ignore_ascii_case("ca");
    if good { Ok(()) } else { Err(CertsError::Name(name.to_owned())) }
}

fn dns_name(name: &str) -> Result<SanType, CertsError> {
    let bad = name.is_empty() || name.bytes().any(|b| !b.is_ascii_graphic());
    match name.to_owned().try_into() {
        Ok(text) if !bad => Ok(SanType::DnsName(text)),
        _ => Err(CertsError::Host(name.to_owned())),
    }
}

fn failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(std::io::Error) -> CertsError + 'a {
    move |source| CertsError::File { action, path: path.to_owned(), source }
}

fn read(path: &Path) -> Result<String, CertsError> {
    std::fs::read_to_string(path).map_err(failed("read", path))
}

/// Writes a temporary file and renames it over `path`, so that readers see either the old or the new contents
/// in full.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    let temporary = path.with_added_extension("new");
    // The file mode applies only on creation, so never reuse a temporary file from an earlier run.
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(failed("replace", &temporary)(error));
        }
        _ => {}
    }
    let created = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary);
    let mut file = created.map_err(failed("write", &temporary))?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed("write", &temporary))?;
    std::fs::rename(&temporary, path).map_err(failed("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use x509_parser::prelude::*;

    #[test]
    fn issued_certificate_has_the_expected_names_and_validity() {
        let dir = tempfile::tempdir().unwrap();
        init_ca(dir.path()).unwrap();
        let files = issue(dir.path(), "n1", &["127.0.0.1".into(), "db.example".into()]).unwrap();
        let pem = std::fs::read(&files.cert).unwrap();
        let (_, pem) = parse_x509_pem(&pem).unwrap();
        let cert = pem.parse_x509().unwrap();
        let names = cert.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names.len(), 3);
        assert!(matches!(names.value.general_names[0], GeneralName::DNSName("n1")));
        assert!(cert.validity().is_valid());
        let days = cert.validity().not_after.timestamp() - cert.validity().not_before.timestamp();
        assert_eq!(days / 86_400, 731);
        assert!(!cert.is_ca());
    }

    #[cfg(unix)]
    #[test]
    fn keys_are_private() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        init_ca(dir.path()).unwrap();
        issue(dir.path(), "n1", &[]).unwrap();
        for name in ["ca.key", "n1.key"] {
            let mode = std::fs::metadata(dir.path().join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
    }

    #[test]
    fn a_ca_is_never_overwritten_but_a_certificate_can_be_renewed() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(issue(dir.path(), "n1", &[]), Err(CertsError::NoCa(_))));
        init_ca(dir.path()).unwrap();
        assert!(matches!(init_ca(dir.path()), Err(CertsError::CaExists(_))));
        issue(dir.path(), "n1", &[]).unwrap();
        issue(dir.path(), "n1", &[]).unwrap();
    }

    #[test]
    fn names_are_checked() {
        let dir = tempfile::tempdir().unwrap();
        init_ca(dir.path()).unwrap();
        for bad in ["", "ca", "CA", "../x", "a b", "-a", "a..b", "é", &"x".repeat(64)] {
            assert!(matches!(issue(dir.path(), bad, &[]), Err(CertsError::Name(_))), "{bad:?}");
        }
        for bad in ["", "admin", "../x"] {
            assert!(matches!(issue_client(dir.path(), bad), Err(CertsError::Role(_))), "{bad:?}");
        }
        assert!(matches!(issue(dir.path(), "ok", &["not a host".into()]), Err(CertsError::Host(_))));
    }
}
