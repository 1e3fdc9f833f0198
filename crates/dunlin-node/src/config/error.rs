//! Errors of reading, parsing and validating the configuration.

/// A configuration error, with a message meant for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {file}: {reason}")]
    Unreadable {
        /// Path of the configuration file.
        file: String,
        /// Error message from the operating system.
        reason: String,
    },
    /// Invalid TOML, or a value of the wrong type; the message gives line and column.
    #[error("{file}: {message}")]
    Malformed {
        /// Path of the configuration file.
        file: String,
        /// Parser message, including the position.
        message: String,
    },
    /// An unknown configuration key.
    #[error("{location}: unknown key {key:?}{hint}")]
    UnknownKey {
        /// Location of the key: file and line, or the environment variable.
        location: String,
        /// The key, with its section.
        key: String,
        /// Spelling suggestion (`; did you mean ...?`), or empty.
        hint: String,
    },
    /// An unknown key in an operator's request.
    #[error("unknown key {key}; {advice}")]
    UnknownSetting {
        /// The key, with its section.
        key: String,
        /// Spelling suggestion, or the command that lists the keys.
        advice: String,
    },
    /// An environment variable whose value does not fit its key.
    #[error("{variable}: {message}")]
    Environment {
        /// Name of the environment variable.
        variable: String,
        /// Reason the value was rejected.
        message: String,
    },
    /// A value that fails validation.
    #[error("{key}: {message}")]
    Invalid {
        /// The key, with its section.
        key: &'static str,
        /// Reason the value is invalid, and the values allowed.
        message: String,
    },
}

/// Returns the closest known name by edit distance, for "did you mean" suggestions.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let near = known.map(|k| (strsim::damerau_levenshtein(name, k), k)).min()?;
    (near.0 <= name.len().max(3) / 2).then_some(near.1)
}
