//! Client settings, resolved in order of precedence: command-line flags, environment variables, the
//! configuration file, defaults.
//!
//! A source is consulted only if no earlier source sets the value, so a flag overrides even an invalid
//! variable. Errors name the variable, or the file and line.

mod file;

use anyhow::{Context, bail};
use clap::Args;
use dunlin_client::{Client, ClientTls, Connection, Connector, LONG_QUERY_TIMEOUT, NodeAddress};
use dunlin_terminal::variable;
use dunlin_types::Consistency;
use file::ClientConfigFile;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

/// Default host that the client subcommands connect to.
const DEFAULT_HOST: &str = "127.0.0.1";

/// Client settings resolved from the command line, the environment and the configuration file.
pub struct Settings {
    /// Contact nodes as `host:port`; at least one.
    pub hosts: Vec<String>,
    /// Request timeout.
    pub timeout: Duration,
    /// Consistency level of reads and writes.
    pub consistency: Consistency,
    /// Opens single connections with the TLS, login and timeout settings.
    pub connector: Connector,
}

impl Settings {
    /// Resolves the settings from all sources; `timeout` is the subcommand's default timeout.
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid, a file cannot be read, or the TLS or login settings are incomplete.
    pub fn resolve(
        options: &ConnectArgs,
        consistency: Option<Consistency>,
        timeout: Duration,
    ) -> anyhow::Result<Settings> {
        let file = ClientConfigFile::load(options.client_config.as_deref())?;
        let nodes = match options.host.as_slice() {
            [] => match file.pick(None, "DUNLIN_HOST", "hosts")? {
                Some(NodeList(nodes)) => nodes,
                None => vec![DEFAULT_HOST.parse()?],
            },
            given => given.to_vec(),
        };

        let chosen_timeout = file.pick(options.timeout, "DUNLIN_TIMEOUT", "timeout")?.map(|s| s.0);
        let consistency = file.pick(consistency, "DUNLIN_CONSISTENCY", "consistency")?;
        let timeout = chosen_timeout.unwrap_or(timeout);

        let mut connector =
            Connector::new(timeout).with_long_query_timeout(chosen_timeout.unwrap_or(LONG_QUERY_TIMEOUT));
        if let Some(tls) = tls(options, &file)? {
            connector = connector.tls(tls);
        }
        if let Some((user, password)) = login(options, &file)? {
            connector = connector.login(user, password);
        }

        let hosts = nodes.iter().map(ToString::to_string).collect();
        Ok(Settings { hosts, timeout, consistency: consistency.unwrap_or(Consistency::Quorum), connector })
    }

    /// Builds a client whose coordinator is the first host that works. With `discovery`, it can also fail over to the
    /// other nodes of that cluster.
    ///
    /// # Errors
    ///
    /// Fails if the client rejects the settings.
    pub fn client(&self, discovery: bool) -> anyhow::Result<Client> {
        let builder = Client::builder().nodes(&self.hosts).connector(self.connector.clone());
        Ok(builder.consistency(self.consistency).discovery(discovery).load_balancing(false).build()?)
    }

    /// Opens a connection at the configured consistency level to the host with this index, modulo their number.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot be opened or the node rejects the consistency level.
    pub async fn connect(&self, host: usize) -> anyhow::Result<Connection> {
        let mut connection = self.connector.connect(&self.hosts[host % self.hosts.len()]).await?;
        connection.execute(&format!("CONSISTENCY {}", self.consistency)).await?;
        Ok(connection)
    }
}

fn tls(options: &ConnectArgs, file: &ClientConfigFile) -> anyhow::Result<Option<ClientTls>> {
    let ca = file.pick_path(&options.tls_ca, "DUNLIN_TLS_CA", "tls.ca")?;
    let certificate = file.pick_path(&options.tls_cert, "DUNLIN_TLS_CERT", "tls.cert")?;
    let key = file.pick_path(&options.tls_key, "DUNLIN_TLS_KEY", "tls.key")?;
    let name: Option<String> =
        file.pick(options.tls_server_name.clone(), "DUNLIN_TLS_SERVER_NAME", "tls.server_name")?;

    let ca = match ca {
        None if options.ssl => variable("SSL_CERTFILE")?,
        given => given,
    };
    let Some(ca) = ca else {
        if options.ssl || certificate.is_some() || key.is_some() || name.is_some() {
            bail!(
                "TLS needs the CA certificate that issued the nodes' certificates: give it with --tls-ca FILE"
            );
        }
        return Ok(None);
    };

    let mut tls = ClientTls::from_ca_file(ca)?;
    tls = match (certificate, key) {
        (None, None) => tls,
        (Some(certificate), Some(key)) => tls.with_identity_files(certificate, key)?,
        _ => bail!("a client certificate needs its private key: give both --tls-cert and --tls-key"),
    };
    Ok(Some(match name {
        Some(name) => tls.with_server_name(&name)?,
        None => tls,
    }))
}

fn login(options: &ConnectArgs, file: &ClientConfigFile) -> anyhow::Result<Option<(String, String)>> {
    let Some(user) = file.pick(options.user.clone(), "DUNLIN_USER", "user")? else {
        if options.password_file.is_some() {
            bail!("--password-file needs a user: give --user NAME");
        }
        if options.password.is_some() {
            bail!("--password needs a user: give --user NAME");
        }
        return Ok(None);
    };

    // Use the highest-precedence source that sets a password in either form (file or literal).
    let password = match &options.password_file {
        Some(path) => Some(first_line(path)?),
        None if options.password.is_some() => options.password.clone(),
        None => match variable::<PathBuf>("DUNLIN_PASSWORD_FILE")? {
            Some(path) => Some(first_line(&path)?),
            None => match variable::<String>("DUNLIN_PASSWORD")? {
                Some(password) => Some(password),
                None => match file.path("password_file")? {
                    Some(path) => Some(first_line(&path)?),
                    None => file.get("password")?,
                },
            },
        },
    };
    let password = password.map_or_else(|| prompt_password(&user, "--password-file FILE"), Ok)?;
    Ok(Some((user, password)))
}

/// Asks for a user's password on the terminal.
///
/// # Errors
///
/// Fails if standard input is not a terminal, with the advice to give `alternative`.
pub fn prompt_password(user: &str, alternative: &str) -> anyhow::Result<String> {
    if !std::io::stdin().is_terminal() {
        bail!("no password for user {user}: give {alternative}");
    }
    Ok(rpassword::prompt_password(format!("Password for {}: ", dunlin_terminal::printable(user)))?)
}

fn first_line(path: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("cannot read the password file {}", path.display()))?;
    let line = text.lines().next().unwrap_or_default();
    if line.is_empty() {
        bail!("the first line of the password file {} is empty", path.display());
    }
    Ok(line.to_owned())
}

/// A comma-separated list of node addresses.
struct NodeList(Vec<NodeAddress>);

impl FromStr for NodeList {
    type Err = dunlin_client::ParseAddressError;

    fn from_str(text: &str) -> Result<NodeList, Self::Err> {
        let given = text.split(',').map(str::trim).filter(|one| !one.is_empty());
        let nodes = given.map(str::parse).collect::<Result<Vec<_>, _>>()?;
        // Report an empty list with the same error as an empty host name.
        if nodes.is_empty() { "".parse().map(|node| NodeList(vec![node])) } else { Ok(NodeList(nodes)) }
    }
}

/// Options for connecting to a cluster: hosts, TLS, credentials and timeout.
#[derive(Args, Debug, Clone, Default)]
#[command(
    next_help_heading = "Connection (also configurable in the environment or in ~/.config/dunlin/client.toml)"
)]
pub struct ConnectArgs {
    /// Node that coordinates the requests; may be repeated. The default port is 9041 [env: DUNLIN_HOST] [default: 127.0.0.1]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    pub host: Vec<NodeAddress>,
    /// Use TLS and trust node certificates issued by this CA (PEM) [env: DUNLIN_TLS_CA]
    #[arg(long, visible_alias = "tls", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Use TLS, with the CA of --tls-ca or, as in cqlsh, of the variable SSL_CERTFILE
    #[arg(long)]
    pub ssl: bool,
    /// Client certificate (PEM), which logs in as the role that it names [env: DUNLIN_TLS_CERT]
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM) [env: DUNLIN_TLS_KEY]
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Name to verify node certificates against, if it differs from the host [env: DUNLIN_TLS_SERVER_NAME]
    #[arg(long, value_name = "NAME")]
    pub tls_server_name: Option<String>,
    /// Log in as this user; prompts on the terminal if no password is given [env: DUNLIN_USER]
    #[arg(short = 'u', long, visible_alias = "username", value_name = "NAME")]
    pub user: Option<String>,
    /// Read the password from the first line of this file [env: DUNLIN_PASSWORD_FILE, or DUNLIN_PASSWORD
    /// itself]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// The password itself, which only the shell accepts on its command line.
    #[arg(skip)]
    pub password: Option<String>,
    /// Request timeout, including retries [env: DUNLIN_TIMEOUT]
    #[arg(long, visible_alias = "request-timeout", value_name = "SECONDS")]
    pub timeout: Option<Seconds>,
    /// Read client settings from this file instead of the default one [env: DUNLIN_CLIENT_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub client_config: Option<PathBuf>,
}

/// A duration parsed from a number of seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Seconds(pub Duration);

/// Maximum accepted duration in seconds (one day).
const SECONDS_MAX: f64 = 86_400.0;

impl FromStr for Seconds {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Seconds> {
        let seconds = text.trim().parse().ok().filter(|s: &f64| *s >= 0.001 && *s <= SECONDS_MAX);
        let seconds =
            seconds.with_context(|| format!("expected a duration from 0.001 to {SECONDS_MAX} seconds"))?;
        Ok(Seconds(Duration::from_secs_f64(seconds)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_seconds_within_bounds() {
        assert_eq!("1.5".parse::<Seconds>().unwrap(), Seconds(Duration::from_millis(1500)));
        for wrong in ["0", "-1", "NaN", "inf", "1e300", "", "5s"] {
            assert!(wrong.parse::<Seconds>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn several_nodes_are_separated_by_commas() {
        let NodeList(nodes) = "a, b:7,,[::1]".parse().unwrap();
        assert_eq!(
            nodes.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["a:9041", "b:7", "[::1]:9041"]
        );
        assert!(",".parse::<NodeList>().is_err() && "a,:1".parse::<NodeList>().is_err());
    }
}
