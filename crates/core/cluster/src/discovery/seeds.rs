//! Configured seeds and the addresses that their host names currently resolve to.
//!
//! Seeds are only addresses to try. A host name may not resolve at first, may have several addresses (all are
//! used), and may change at any time, so names are re-resolved for as long as the node runs.

use dunlin_types::runtime::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// Host name resolver: the system's, or a simulated one.
pub trait NameResolver: Send + Sync {
    /// Resolves a host name with a port (`n1:7000`) to all its addresses.
    ///
    /// # Errors
    ///
    /// Fails with a human-readable reason if the name cannot be resolved.
    fn addresses(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;
}

struct Seed {
    configured: String,
    /// Addresses from the last resolution that returned any.
    addresses: BTreeSet<SocketAddr>,
    /// Error of the last resolution, if it failed.
    error: Option<String>,
}

pub(crate) struct Seeds {
    resolver: Arc<dyn NameResolver>,
    list: Mutex<Vec<Seed>>,
}

impl Seeds {
    pub(crate) fn new(resolver: Arc<dyn NameResolver>, configured: Vec<String>) -> Seeds {
        let seed = |configured: String| match configured.parse() {
            Ok(literal) => Seed { configured, addresses: [literal].into(), error: None },
            Err(_) => {
                Seed { configured, addresses: BTreeSet::new(), error: Some("not resolved yet".to_owned()) }
            }
        };
        Seeds { resolver, list: Mutex::new(configured.into_iter().map(seed).collect()) }
    }

    /// Returns whether no seeds are configured, which means that the node is deliberately standalone.
    pub(crate) fn is_empty(&self) -> bool {
        self.list.lock().is_empty()
    }

    /// Returns all currently known seed addresses.
    pub(crate) fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.list.lock().iter().flat_map(|seed| seed.addresses.iter().copied()).collect()
    }

    /// Describes each seed whose last name resolution failed, with the reason.
    pub(crate) fn unresolved(&self) -> Vec<String> {
        let list = self.list.lock();
        let unknown = list.iter().filter_map(|seed| Some((&seed.configured, seed.error.as_ref()?)));
        unknown.map(|(name, error)| format!("{name} ({error})")).collect()
    }

    /// Formats an address together with the seed host name that resolved to it, if any.
    pub(crate) fn describe(&self, address: SocketAddr) -> String {
        let list = self.list.lock();
        let named = list.iter().find(|seed| seed.addresses.contains(&address));
        match named.map(|seed| &seed.configured).filter(|name| name.parse::<SocketAddr>().is_err()) {
            Some(name) => format!("{name} = {address}"),
            None => address.to_string(),
        }
    }

    /// Returns whether `address` is the lowest address of the seed that sorts first by name, regardless of
    /// list order.
    pub(crate) fn is_first_seed(&self, address: SocketAddr) -> bool {
        let list = self.list.lock();
        let first = list.iter().min_by(|a, b| a.configured.cmp(&b.configured));
        first.is_some_and(|seed| seed.addresses.first() == Some(&address))
    }

    /// Returns the seeds that are host names.
    pub(crate) fn names(&self) -> Vec<String> {
        let list = self.list.lock();
        let named = list.iter().filter(|seed| seed.configured.parse::<SocketAddr>().is_err());
        named.map(|seed| seed.configured.clone()).collect()
    }

    /// Resolves all seed host names concurrently, so that a slow one does not delay the others.
    pub(crate) async fn resolve(&self) {
        let lookup = |name: String| async move { (self.resolver.addresses(&name).await, name) };
        let mut lookups: FuturesUnordered<_> = self.names().into_iter().map(lookup).collect();
        while let Some((found, name)) = lookups.next().await {
            let mut list = self.list.lock();
            let Some(seed) = list.iter_mut().find(|seed| seed.configured == name) else { continue };
            seed.error = match found {
                Ok(found) if found.is_empty() => Some("the name resolves to no address".to_owned()),
                Ok(found) => {
                    seed.addresses = found.into_iter().collect();
                    None
                }
                Err(error) => Some(error.to_string()),
            };
        }
    }
}
