//! Consistency levels and write durability modes.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Consistency level: the number of replicas that must respond to a request. Chosen per request; see
/// `docs/semantics.md`, "Consistency levels".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub enum Consistency {
    /// One acknowledgement, where a stored hint counts as one. Valid only for writes.
    Any,
    /// One replica.
    One,
    /// Two replicas.
    Two,
    /// Three replicas.
    Three,
    /// A majority of all replicas: `floor(sum of RF / 2) + 1`.
    #[default]
    Quorum,
    /// Every replica.
    All,
    /// One replica in the coordinator's data centre.
    LocalOne,
    /// A majority in the coordinator's data centre.
    LocalQuorum,
    /// A majority in every data centre.
    EachQuorum,
    /// A linearizable read, from a majority of all replicas. Valid only for reads.
    Serial,
    /// A read that is linearizable within the coordinator's data centre. Valid only for reads.
    LocalSerial,
}

impl Consistency {
    /// All consistency levels, in documentation order.
    pub const ALL: [Consistency; 11] = [
        Consistency::Any,
        Consistency::One,
        Consistency::Two,
        Consistency::Three,
        Consistency::Quorum,
        Consistency::All,
        Consistency::LocalOne,
        Consistency::LocalQuorum,
        Consistency::EachQuorum,
        Consistency::Serial,
        Consistency::LocalSerial,
    ];

    /// Returns the level's name as used in statements and replies, such as `LOCAL_QUORUM`.
    pub fn name(self) -> &'static str {
        match self {
            Consistency::Any => "ANY",
            Consistency::One => "ONE",
            Consistency::Two => "TWO",
            Consistency::Three => "THREE",
            Consistency::Quorum => "QUORUM",
            Consistency::All => "ALL",
            Consistency::LocalOne => "LOCAL_ONE",
            Consistency::LocalQuorum => "LOCAL_QUORUM",
            Consistency::EachQuorum => "EACH_QUORUM",
            Consistency::Serial => "SERIAL",
            Consistency::LocalSerial => "LOCAL_SERIAL",
        }
    }

    /// Returns whether the level counts only replicas in the coordinator's data centre.
    pub fn is_local(self) -> bool {
        matches!(self, Consistency::LocalOne | Consistency::LocalQuorum | Consistency::LocalSerial)
    }

    /// Returns the serial level that this level is, if any.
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

/// Serial consistency level: the replicas of which a Paxos round needs a majority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub enum SerialConsistency {
    /// All replicas of the partition.
    #[default]
    Serial,
    /// The replicas in the coordinator's data centre.
    LocalSerial,
}

impl SerialConsistency {
    /// Returns `SERIAL` or `LOCAL_SERIAL`.
    pub fn name(self) -> &'static str {
        self.level().name()
    }

    /// Returns the consistency level of the same name.
    pub fn level(self) -> Consistency {
        match self {
            SerialConsistency::Serial => Consistency::Serial,
            SerialConsistency::LocalSerial => Consistency::LocalSerial,
        }
    }

    /// Returns the level that needs the same majority: `QUORUM` or `LOCAL_QUORUM`.
    pub fn quorum(self) -> Consistency {
        match self {
            SerialConsistency::Serial => Consistency::Quorum,
            SerialConsistency::LocalSerial => Consistency::LocalQuorum,
        }
    }
}

/// Durability mode: the point at which a replica acknowledges a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Durability {
    /// Acknowledge after the commit log is fsynced. The write survives a power failure.
    #[default]
    Synced,
    /// Acknowledge once the write is handed to the operating system. The write survives a process crash, but
    /// not a power failure.
    Buffered,
}

impl Durability {
    /// Returns the mode's name as used in `USING DURABILITY`.
    pub fn name(self) -> &'static str {
        match self {
            Durability::Synced => "synced",
            Durability::Buffered => "buffered",
        }
    }
}

/// Returns the quorum size for a number of replicas: `floor(replicas / 2) + 1`.
pub fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl fmt::Display for SerialConsistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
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
