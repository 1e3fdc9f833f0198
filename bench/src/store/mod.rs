//! The benchmarked stores.

mod dunlin;
mod fjall;
mod group;
mod interface;
mod lmdb;
mod record;
#[cfg(feature = "rocksdb")]
mod rocks;

pub use interface::{Asynchronous, BACKGROUND, BLOCK_BYTES, Settings, Store};

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The storage engines that can be benchmarked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Engine {
    /// Dunlin through its byte-level API.
    DunlinBare,
    /// Dunlin as a replica uses it, with versioned records merged on write and read.
    DunlinReplica,
    Rocksdb,
    /// RocksDB with `O_DIRECT` reads, for the larger-than-memory workloads.
    RocksdbDirect,
    Fjall,
    /// LMDB, for point reads and scans only.
    Lmdb,
}

impl Engine {
    pub fn is_dunlin(self) -> bool {
        matches!(self, Engine::DunlinBare | Engine::DunlinReplica)
    }

    /// Returns the engine whose data files this one uses; both RocksDB variants share theirs.
    pub fn files(self) -> Engine {
        if self == Engine::RocksdbDirect { Engine::Rocksdb } else { self }
    }

    pub fn name(self) -> &'static str {
        match self {
            Engine::DunlinBare => "dunlin-bare",
            Engine::DunlinReplica => "dunlin-replica",
            Engine::Rocksdb => "rocksdb",
            Engine::RocksdbDirect => "rocksdb-direct",
            Engine::Fjall => "fjall",
            Engine::Lmdb => "lmdb",
        }
    }
}

/// Opens a store, creating it if its directory is empty.
///
/// # Errors
///
/// Fails if the store cannot be opened, or the engine was not compiled in.
pub fn open(engine: Engine, dir: &Path, settings: Settings) -> Result<Box<dyn Store>> {
    std::fs::create_dir_all(dir)?;
    Ok(match engine {
        Engine::DunlinBare => Box::new(dunlin::Dunlin::open(dir, settings, dunlin::AccessMode::Bare)?),
        Engine::DunlinReplica => Box::new(dunlin::Dunlin::open(dir, settings, dunlin::AccessMode::Replica)?),
        #[cfg(feature = "rocksdb")]
        Engine::Rocksdb | Engine::RocksdbDirect => {
            Box::new(rocks::Rocks::open(dir, settings, engine == Engine::RocksdbDirect)?)
        }
        #[cfg(not(feature = "rocksdb"))]
        Engine::Rocksdb | Engine::RocksdbDirect => anyhow::bail!("built without the feature `rocksdb`"),
        Engine::Fjall => Box::new(fjall::Fjall::open(dir, settings)?),
        Engine::Lmdb => Box::new(lmdb::Lmdb::open(dir)?),
    })
}
