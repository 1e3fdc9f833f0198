//! The supported versions of the native protocol.

/// A version of the native protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtocolVersion {
    /// Version 3. It lacks unset values, warnings, custom payloads, the failure errors, the partition key
    /// indexes of prepared statements, and the ids of `date`, `time`, `smallint` and `tinyint` (section 10).
    V3 = 3,
    /// Version 4.
    V4 = 4,
}

impl ProtocolVersion {
    /// All supported versions, in ascending order.
    pub const ALL: [ProtocolVersion; 2] = [ProtocolVersion::V3, ProtocolVersion::V4];
    /// The highest supported version.
    pub const LATEST: ProtocolVersion = ProtocolVersion::V4;

    /// Returns the version number, which is the first byte of a request frame.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Returns the version with this number, if it is supported.
    pub fn from_number(number: u8) -> Option<ProtocolVersion> {
        ProtocolVersion::ALL.into_iter().find(|version| version.number() == number)
    }
}
