//! The address of the admin port, the admin token (`admin.token_file`) and the TLS settings, from options or the environment.

use anyhow::{Context, bail, ensure};
use dunlin_client::{ClientTls, ClusterPin, NodeAddress, ParseAddressError};
use dunlin_terminal::or_variable;
use std::path::{Path, PathBuf};

/// Default host of the admin port; `DEFAULT_PORT` is its default port.
const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: u16 = 7199;
/// Environment variables used when `--host` or `--port` is not given.
const HOST_VARIABLE: &str = "DUNLIN_ADMIN_HOST";
const PORT_VARIABLE: &str = "DUNLIN_ADMIN_PORT";

/// Determines the address of a node's admin API from the options, then the environment, then the defaults. The
/// environment is read only for what the options omit.
///
/// # Errors
///
/// Fails if the host or port is malformed, or `--host` and `--port` give different ports.
pub fn admin_address(host: Option<&str>, port: Option<u16>) -> anyhow::Result<NodeAddress> {
    let source = if host.is_some() { "--host" } else { HOST_VARIABLE };
    let place =
        or_variable(host.map(str::to_owned), HOST_VARIABLE)?.unwrap_or_else(|| DEFAULT_HOST.to_owned());
    let (name, host_port) = split(&place).context(source)?;
    let port = match (port, host_port) {
        (Some(port), Some(host_port)) if host.is_some() && port != host_port => {
            bail!("--host {place} and --port {port} specify two ports: give only one")
        }
        (Some(port), _) | (None, Some(port)) => port,
        (None, None) => dunlin_terminal::variable(PORT_VARIABLE)?.unwrap_or(DEFAULT_PORT),
    };
    Ok(NodeAddress::new(name, port))
}

/// Splits an address, or the URL that `dunlin local` prints, into its host and its port.
fn split(text: &str) -> Result<(&str, Option<u16>), ParseAddressError> {
    let text = text.strip_prefix("http://").unwrap_or(text);
    NodeAddress::split(text.strip_suffix('/').unwrap_or(text))
}

/// Options with which a tool and a node's admin port authenticate each other.
#[derive(clap::Args, Clone, Debug)]
pub struct AdminCredentials {
    /// File with the admin token (admin.token_file in the node's configuration), required for changes and, with
    /// logins, for whatever shows keys, statements or role names [default: the variable DUNLIN_ADMIN_TOKEN, or the
    /// file named by DUNLIN_ADMIN_TOKEN_FILE]
    #[arg(long, value_name = "FILE", global = true)]
    pub token_file: Option<PathBuf>,
    /// Use TLS on the admin port (admin.tls), and trust node certificates issued by this CA (PEM) [default: the
    /// variable DUNLIN_ADMIN_TLS_CA]
    #[arg(long, value_name = "FILE", global = true)]
    pub tls_ca: Option<PathBuf>,
    /// Name to verify node certificates against, if it differs from the host [default: the variable
    /// DUNLIN_ADMIN_TLS_SERVER_NAME]
    #[arg(long, value_name = "NAME", global = true)]
    pub tls_server_name: Option<String>,
    /// The only cluster with which these credentials are used: the first that is reached.
    #[arg(skip)]
    pub cluster: ClusterPin,
}

impl AdminCredentials {
    /// Returns the TLS configuration, or `None` for plain HTTP.
    ///
    /// # Errors
    ///
    /// Fails if the CA certificate is unusable, or a server name is invalid or given without a CA.
    pub(super) fn tls(&self) -> anyhow::Result<Option<ClientTls>> {
        let ca = or_variable(self.tls_ca.clone(), "DUNLIN_ADMIN_TLS_CA")?;
        let name = or_variable(self.tls_server_name.clone(), "DUNLIN_ADMIN_TLS_SERVER_NAME")?;
        Ok(match (ca, name) {
            (None, None) => None,
            (None, Some(_)) => {
                bail!("a TLS server name needs the CA certificate: give it with --tls-ca FILE")
            }
            (Some(ca), None) => Some(ClientTls::from_ca_file(ca)?),
            (Some(ca), Some(name)) => Some(ClientTls::from_ca_file(ca)?.with_server_name(&name)?),
        })
    }
}

/// Environment variables used without `--token-file`: the token itself, or a file that contains it.
const TOKEN_VARIABLE: &str = "DUNLIN_ADMIN_TOKEN";
const FILE_VARIABLE: &str = "DUNLIN_ADMIN_TOKEN_FILE";

/// Returns the admin token from the `--token-file` option, else from the environment; `None` if neither
/// provides one.
///
/// # Errors
///
/// Fails if the file or variable is unreadable or does not contain a single printable token.
pub(super) fn find_token(option: Option<&Path>) -> anyhow::Result<Option<String>> {
    if let Some(file) = option {
        return read_token(file, "--token-file").map(Some);
    }
    if let Some(token) = dunlin_terminal::variable::<String>(TOKEN_VARIABLE)? {
        return Ok(Some(checked_token(&token, TOKEN_VARIABLE)?));
    }
    let file: Option<PathBuf> = dunlin_terminal::variable(FILE_VARIABLE)?;
    file.map(|file| read_token(&file, FILE_VARIABLE)).transpose()
}

fn read_token(file: &Path, source: &str) -> anyhow::Result<String> {
    let source = format!("{source} {}", file.display());
    let text = std::fs::read_to_string(file).with_context(|| source.clone())?;
    checked_token(&text, &source)
}

/// Trims and validates a token. The error message never includes the token.
fn checked_token(text: &str, source: &str) -> anyhow::Result<String> {
    let token = text.trim();
    let good = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    ensure!(
        good,
        "{source}: the token must be a non-empty string of printable ASCII characters without whitespace"
    );
    Ok(token.to_owned())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests write files")]
mod tests {
    use super::*;

    #[test]
    fn hosts_parse_with_and_without_ports() {
        for (text, host, port) in [
            ("127.0.0.1", "127.0.0.1", None),
            ("n1:7299", "n1", Some(7299)),
            ("::1", "::1", None),
            ("[::1]", "::1", None),
            ("[::1]:5", "::1", Some(5)),
            ("http://127.0.0.2:7199/", "127.0.0.2", Some(7199)),
        ] {
            assert_eq!(split(text).unwrap(), (host, port), "{text}");
        }
        for text in ["", ":7199", "n1:", "n1:x", "n1:70000", "[::1", "[::1]5", "a b", "http://n1/metrics"] {
            assert!(split(text).is_err(), "{text}");
        }
    }

    #[test]
    fn options_determine_the_address() {
        let named = |host, port| admin_address(host, port).map(|place| place.to_string());
        assert_eq!(named(Some("n1:1"), None).unwrap(), "n1:1");
        assert_eq!(named(Some("n1"), Some(2)).unwrap(), "n1:2");
        assert_eq!(named(Some("::1"), Some(2)).unwrap(), "[::1]:2");
        assert_eq!(named(Some("n1:2"), Some(2)).unwrap(), "n1:2");
        assert!(named(Some("n1:1"), Some(2)).unwrap_err().to_string().contains("two ports"));
    }

    #[test]
    fn token_file_must_contain_a_single_token() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "0123456789abcdef\n").unwrap();
        assert_eq!(find_token(Some(&file)).unwrap().as_deref(), Some("0123456789abcdef"));
        std::fs::write(&file, "two secrets\n").unwrap();
        let error = format!("{:#}", find_token(Some(&file)).unwrap_err());
        assert!(error.contains("--token-file") && !error.contains("secrets"), "{error}");
        let error = format!("{:#}", find_token(Some(&dir.path().join("nowhere"))).unwrap_err());
        assert!(error.contains("nowhere"), "{error}");
    }
}
