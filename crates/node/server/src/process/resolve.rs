//! Host name resolution. The node's own addresses are resolved once at startup; seeds are resolved repeatedly
//! ([`SystemResolver`]).

use anyhow::{Context, anyhow, bail, ensure};
use dunlin_cluster::NameResolver;
use dunlin_node::config::Config;
use dunlin_node::settings::literal;
use dunlin_types::runtime::BoxFuture;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

/// Time allowed for resolving the node's own names; in containers that start together, DNS takes a while.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(200);

/// Host name resolver backed by the operating system.
pub(super) struct SystemResolver;

impl NameResolver for SystemResolver {
    fn addresses(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let name = name.to_owned();
        Box::pin(async move { Ok(lookup_host(name).await?.collect()) })
    }
}

/// Resolves the node's own addresses in the configuration to IP literals and checks the advertised address.
pub(super) async fn addresses(mut config: Config) -> anyhow::Result<Config> {
    let configured = config.clone();
    for (key, value) in [
        ("internode.address", &mut config.internode.address),
        ("internode.advertise", &mut config.internode.advertise),
        ("client.address", &mut config.client.address),
        ("client.advertise", &mut config.client.advertise),
        ("admin.address", &mut config.admin.address),
        ("metrics.address", &mut config.metrics.address),
    ] {
        if !value.is_empty() {
            *value = resolve_with_retries(value).await.with_context(|| key.to_owned())?.to_string();
        }
    }
    let (key, text) = advertised(&config);
    let seeds: Vec<SocketAddr> = config.cluster.seeds.iter().filter_map(|seed| seed.parse().ok()).collect();
    check_advertised(&configured, literal(key, text)?, &seeds)?;
    Ok(config)
}

/// Returns the first address of `HOST:PORT`. Blocks while a name is looked up.
pub(super) fn resolve(address: &str) -> anyhow::Result<SocketAddr> {
    let cannot = |reason: String| anyhow!("cannot resolve {address}: {reason}");
    let mut resolved = address.to_socket_addrs().map_err(|error| cannot(error.to_string()))?;
    resolved.next().ok_or_else(|| cannot("the name has no address".to_owned()))
}

async fn resolve_with_retries(address: &str) -> anyhow::Result<SocketAddr> {
    let until = Instant::now() + RESOLVE_TIMEOUT;
    loop {
        let name = address.to_owned();
        let resolved = tokio::task::spawn_blocking(move || resolve(&name)).await?;
        if resolved.is_ok() || Instant::now() >= until {
            return resolved;
        }
        sleep(RETRY).await;
    }
}

/// Returns the key and the value of the internode address that this node advertises to other nodes.
pub(super) fn advertised(config: &Config) -> (&'static str, &str) {
    match config.internode.advertise.as_str() {
        "" => ("internode.address", config.internode.address.as_str()),
        text => ("internode.advertise", text),
    }
}

/// Rejects an advertised address at which other nodes cannot reach this node; the error names the setting to
/// change. `config` has the addresses as written, `address` is the resolved advertised address, and `known` the
/// seed addresses that have been resolved.
pub(super) fn check_advertised(
    config: &Config,
    address: SocketAddr,
    known: &[SocketAddr],
) -> anyhow::Result<()> {
    let (key, text) = advertised(config);
    ensure!(
        !address.ip().is_unspecified(),
        "{key} is {text}, a wildcard address: set internode.advertise to the address at which other nodes can \
         reach this node"
    );
    ensure!(address.port() != 0, "{key} is {text}: other nodes need a fixed port; specify one, such as 7000");

    if !address.ip().is_loopback() {
        return Ok(());
    }
    let local = |name: &str| name.parse::<SocketAddr>().is_ok() || name.starts_with("localhost:");
    if !local(text) && !config.cluster.seeds.is_empty() {
        bail!(
            "{key} is {text}, which this machine resolves to {address}, a loopback address that other \
             machines cannot reach (Debian's /etc/hosts has such an entry): set internode.advertise, or \
             {key}, to the machine's network address"
        );
    }
    if let Some(seed) = known.iter().find(|seed| !seed.ip().is_loopback()) {
        bail!(
            "{key} is {text}, a loopback address, but the seed {seed} is not, so the two cannot reach each \
             other: set internode.advertise, or {key}, to this machine's network address"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(text: &str, address: &str, seeds: &[&str]) -> String {
        let mut config = Config::default();
        config.internode.address = text.into();
        let known: Vec<SocketAddr> = seeds.iter().filter_map(|seed| seed.parse().ok()).collect();
        config.cluster.seeds = seeds.iter().map(|seed| (*seed).to_owned()).collect();
        check_advertised(&config, address.parse().unwrap(), &known)
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn unreachable_address_is_rejected_with_the_setting_to_change() {
        for (text, address, seeds) in [
            ("0.0.0.0:7000", "0.0.0.0:7000", &[][..]),
            ("[::]:7000", "[::]:7000", &["10.0.0.1:7000"]),
            ("n1:7000", "127.0.1.1:7000", &["n1:7000"]),
            ("127.0.0.1:7000", "127.0.0.1:7000", &["127.0.0.1:7000", "10.0.0.2:7000"]),
        ] {
            let message = checked(text, address, seeds);
            assert!(
                message.contains("set internode.advertise") && message.contains(text),
                "{text}: {message:?}"
            );
        }
        assert!(checked("10.0.0.1:0", "10.0.0.1:0", &[]).contains("port"));
    }

    #[test]
    fn single_machine_clusters_and_lone_nodes_are_accepted() {
        for (text, address, seeds) in [
            ("127.0.0.1:7000", "127.0.0.1:7000", &["127.0.0.2:7000"][..]),
            ("localhost:7000", "127.0.0.1:7000", &["localhost:7001"]),
            ("n1:7000", "127.0.1.1:7000", &[]),
            ("n1:7000", "10.0.0.1:7000", &["n2:7000"]),
        ] {
            assert_eq!(checked(text, address, seeds), "", "{text}");
        }
    }
}
