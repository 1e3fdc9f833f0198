//! Consistency levels and write durability modes.

use crate::named_enum;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

named_enum! {
    /// Consistency level: the number of replicas that must respond to a request. Chosen per request; see
    /// `docs/reference/semantics.md`, "Consistency levels".
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
    pub enum Consistency {
        /// One acknowledgement, where a stored hint counts as one. Valid only for writes.
        Any = "ANY",
        /// One replica.
        One = "ONE",
        /// Two replicas.
        Two = "TWO",
        /// Three replicas.
        Three = "THREE",
        /// A majority of all replicas: `floor(sum of RF / 2) + 1`.
        #[default]
        Quorum = "QUORUM",
        /// Every replica.
        All = "ALL",
        /// One replica in the coordinator's data centre.
        LocalOne = "LOCAL_ONE",
        /// A majority in the coordinator's data centre.
        LocalQuorum = "LOCAL_QUORUM",
        /// A majority in every data centre.
        EachQuorum = "EACH_QUORUM",
        /// A linearizable read, from a majority of all replicas. Valid only for reads.
        Serial = "SERIAL",
        /// A read that is linearizable within the coordinator's data centre. Valid only for reads.
        LocalSerial = "LOCAL_SERIAL",
    }
}

impl Consistency {
    /// Returns whether the level counts only replicas in the coordinator's data centre.
    pub fn is_local(self) -> bool {
        matches!(self, Consistency::LocalOne | Consistency::LocalQuorum | Consistency::LocalSerial)
    }

    /// Returns this level as a [`SerialConsistency`], if it is a serial one.
    pub fn serial(self) -> Option<SerialConsistency> {
        match self {
            Consistency::Serial => Some(SerialConsistency::Serial),
            Consistency::LocalSerial => Some(SerialConsistency::LocalSerial),
            _ => None,
        }
    }

    /// Returns the level that needs the same replicas without Paxos: a quorum for a serial level, otherwise this one.
    pub fn without_paxos(self) -> Consistency {
        self.serial().map_or(self, SerialConsistency::quorum)
    }
}

named_enum! {
    /// Serial consistency level: the replicas of which a Paxos round needs a majority.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
    pub enum SerialConsistency {
        /// All replicas of the partition.
        #[default]
        Serial = "SERIAL",
        /// The replicas in the coordinator's data centre.
        LocalSerial = "LOCAL_SERIAL",
    }
}

impl SerialConsistency {
    /// Returns the level that needs the same majority: `QUORUM` or `LOCAL_QUORUM`.
    pub fn quorum(self) -> Consistency {
        match self {
            SerialConsistency::Serial => Consistency::Quorum,
            SerialConsistency::LocalSerial => Consistency::LocalQuorum,
        }
    }
}

named_enum! {
    /// Durability mode: the point at which a replica acknowledges a write. Named as in `USING DURABILITY`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum Durability {
        /// Acknowledge after the commit log is fsynced. The write survives a power failure.
        #[default]
        Synced = "synced",
        /// Acknowledge once the write is handed to the operating system. The write survives a process crash, but
        /// not a power failure.
        Buffered = "buffered",
    }
}

/// Returns the quorum size for a number of replicas: `floor(replicas / 2) + 1`.
pub fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}

/// Error for text that is not the name of a level.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnknownLevel {
    /// The text names no [`Consistency`].
    #[error(
        "unknown consistency level {0:?}; expected one of ANY, ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, \
         LOCAL_QUORUM, EACH_QUORUM, SERIAL, LOCAL_SERIAL"
    )]
    Consistency(String),
    /// The text names no [`SerialConsistency`].
    #[error("unknown serial consistency level {0:?}; expected SERIAL or LOCAL_SERIAL")]
    Serial(String),
}

impl FromStr for SerialConsistency {
    type Err = UnknownLevel;
    fn from_str(text: &str) -> Result<Self, UnknownLevel> {
        text.parse().ok().and_then(Consistency::serial).ok_or_else(|| UnknownLevel::Serial(text.to_owned()))
    }
}

impl FromStr for Consistency {
    type Err = UnknownLevel;
    fn from_str(text: &str) -> Result<Self, UnknownLevel> {
        let level = Consistency::ALL.into_iter().find(|level| level.name().eq_ignore_ascii_case(text));
        level.ok_or_else(|| UnknownLevel::Consistency(text.to_owned()))
    }
}
