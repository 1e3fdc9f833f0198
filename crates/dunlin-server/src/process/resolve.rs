//! Host name resolution. The node's own addresses are resolved once at startup; seeds are resolved repeatedly
//! ([`SystemResolver`]).

use super::advertised;
use anyhow::{Context, bail};
use dunlin_cluster::NameResolver;
use dunlin_node::config::Config;
use dunlin_types::runtime::BoxFuture;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

/// Time allowed for resolving the node's own names; in containers that start together, DNS takes a while.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(200);

/// Host name resolver backed by the operating system.
pub(super) struct SystemResolver;

impl NameResolver for SystemResolver {
    fn addresses(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, String>> {
        let name = name.to_owned();
        Box::pin(async move {
            let found = lookup_host(name).await.map_err(|error| error.to_string())?;
            Ok(found.collect())
        })
    }
}

/// Resolves the node's own addresses in the configuration to IP literals and checks the advertised address.
pub(super) async fn addresses(mut config: Config) -> anyhow::Result<Config> {
    let configured = advertised::advertised(&config);
    for (key, value) in [
        ("internode.address", &mut config.internode.address),
        ("internode.advertise", &mut config.internode.advertise),
        ("client.address", &mut config.client.address),
        ("client.advertise", &mut config.client.advertise),
        ("admin.address", &mut config.admin.address),
    ] {
        if !value.is_empty() {
            *value = resolve(value).await.with_context(|| key.to_owned())?.to_string();
        }
    }
    let literal = advertised::advertised(&config).text.parse().context("internode.address")?;
    let seeds: Vec<SocketAddr> = config.cluster.seeds.iter().filter_map(|seed| seed.parse().ok()).collect();
    advertised::check(&configured, literal, &config.cluster.seeds, &seeds).map_err(anyhow::Error::msg)?;
    Ok(config)
}

async fn resolve(address: &str) -> anyhow::Result<SocketAddr> {
    let until = Instant::now() + RESOLVE_TIMEOUT;
    if let Ok(literal) = address.parse() {
        return Ok(literal);
    }
    loop {
        let reason = match SystemResolver.addresses(address).await {
            Ok(found) => match found.first() {
                Some(first) => return Ok(*first),
                None => "the name has no address".to_owned(),
            },
            Err(error) => error,
        };
        if Instant::now() >= until {
            bail!("cannot resolve {address}: {reason}");
        }
        sleep(RETRY).await;
    }
}
