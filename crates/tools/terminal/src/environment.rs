//! Environment variables that provide defaults for command-line options.
//!
//! A variable is read only when it is needed. A command-line option therefore always wins, and an unrelated
//! variable (Kubernetes sets `DUNLIN_ADMIN_PORT=tcp://10.0.0.1:7199` for a Service called dunlin-admin)
//! breaks only the commands that would use it.

use anyhow::anyhow;
use std::ffi::OsString;
use std::fmt::Display;
use std::str::FromStr;

/// Reads and parses an environment variable. Returns `None` if it is unset or empty, since templates leave
/// undefined values empty.
///
/// # Errors
///
/// Fails if the value is not UTF-8 or cannot be parsed as `T`.
pub fn variable<T: FromStr<Err: Display>>(name: &str) -> anyhow::Result<Option<T>> {
    read(name, std::env::var_os(name))
}

/// Returns `option` if it is given, and otherwise reads the environment variable `name` like [`variable`].
///
/// # Errors
///
/// Fails if the variable is read, and its value is not UTF-8 or cannot be parsed as `T`.
pub fn or_variable<T: FromStr<Err: Display>>(option: Option<T>, name: &str) -> anyhow::Result<Option<T>> {
    if option.is_some() { Ok(option) } else { variable(name) }
}

fn read<T: FromStr<Err: Display>>(name: &str, value: Option<OsString>) -> anyhow::Result<Option<T>> {
    let Some(value) = value.filter(|value| !value.is_empty()) else { return Ok(None) };
    let wrong = |reason: String| {
        let value = value.to_string_lossy();
        let cause = if value.contains("://") {
            " (Kubernetes sets such variables for a Service of that name: set `enableServiceLinks: false` in \
             the pod to prevent this)"
        } else {
            ""
        };
        let advice = "unset it, or give the option on the command line";
        anyhow!("invalid environment variable {name}={value}: {reason}{cause}; {advice}")
    };
    let text = value.to_str().ok_or_else(|| wrong("the value is not valid UTF-8".to_owned()))?;
    text.parse().map(Some).map_err(|error: T::Err| wrong(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_variable_is_unset_and_invalid_one_is_reported() {
        assert_eq!(read::<u16>("DUNLIN_X", None).unwrap(), None);
        assert_eq!(read::<u16>("DUNLIN_X", Some("".into())).unwrap(), None);
        assert_eq!(read::<u16>("DUNLIN_X", Some("7".into())).unwrap(), Some(7));
        let error = read::<u16>("DUNLIN_X", Some("tcp://10.0.0.1:7199".into())).unwrap_err().to_string();
        for part in ["DUNLIN_X=tcp://10.0.0.1:7199", "invalid digit", "enableServiceLinks", "command line"] {
            assert!(error.contains(part), "{part} in {error}");
        }
        let error = read::<u16>("DUNLIN_X", Some("70000".into())).unwrap_err().to_string();
        assert!(!error.contains("Kubernetes"), "{error}");
    }
}
