//! Dunlin with its default settings, over HTTP.

use super::store::{Route, SERVERS, Store, StoreWorkload};
use crate::cluster::BenchCluster;
use crate::generator::Exchange;
use anyhow::Result;
use std::path::Path;

/// Starts a cluster of the build in `bin`, with its files in `work`.
pub(super) fn start(bin: &Path, work: &Path) -> Result<Box<dyn Store>> {
    Ok(Box::new(BenchCluster::start(bin, work, SERVERS)?))
}

impl Store for BenchCluster {
    fn pids(&self) -> Vec<u32> {
        BenchCluster::pids(self)
    }

    fn routes(&self, workload: StoreWorkload) -> Result<Vec<Route>> {
        let encode = if workload.is_put { put } else { get };
        Ok(vec![Route { name: "all nodes", addresses: self.http_addresses()?, encode }])
    }
}

fn put(key: &str, value: &[u8]) -> Exchange {
    Exchange::http_write("PUT", &format!("/v1/dunlin/blobs/{key}"), value)
}

fn get(key: &str, value: &[u8]) -> Exchange {
    Exchange::http_get(&format!("/v1/dunlin/blobs/{key}"), value)
}
