//! The configuration file: TOML, in which any key can be overridden by an environment variable.

mod env;
mod keys;
#[cfg(test)]
mod tests;

pub(crate) use keys::{
    changed_keys, effective_config, effective_values, reload_key, reloadable_keys, value_of,
};

use dunlin_node::config::{Config, ConfigError};
use std::path::Path;
use toml::Spanned;
use toml::de::DeTable;

/// Parses `text`, applies `overrides` (pairs of `DUNLIN_SECTION__KEY` and value) and validates the
/// result. `file` names the source in errors.
///
/// # Errors
///
/// Returns the first syntax error, unknown key, invalid override or invalid value.
pub fn parse(file: &str, text: &str, overrides: &[(String, String)]) -> Result<Config, ConfigError> {
    parse_with_errors(file, text, overrides).map_err(first_error)
}

fn first_error(mut errors: Vec<ConfigError>) -> ConfigError {
    errors.swap_remove(0)
}

/// Like [`parse`], but fails with all errors, of which there is at least one.
fn parse_with_errors(
    file: &str,
    text: &str,
    overrides: &[(String, String)],
) -> Result<Config, Vec<ConfigError>> {
    let mut errors = keys::unknown(file, text);
    // Unknown keys are checked first, because this check gives line numbers and suggestions that serde
    // does not.
    if !errors.is_empty() {
        return Err(errors);
    }

    let malformed = |error: toml::de::Error| ConfigError::at(file, error.to_string().trim_end());
    let mut config: Config = toml::from_str(text).map_err(|error| vec![malformed(error)])?;
    if !overrides.is_empty() {
        let mut table = DeTable::parse(text).map(Spanned::into_inner).unwrap_or_default();
        let set = overrides.iter().map(|(variable, value)| env::apply(&mut table, variable, value));
        errors.extend(set.filter_map(Result::err));
        match env::deserialize(table) {
            Ok(set) => config = set,
            Err(error) => errors.push(malformed(error)),
        }
    }

    errors.extend(config.errors());
    if errors.is_empty() { Ok(config) } else { Err(errors) }
}

/// Loads a configuration file and applies the overrides in the process environment.
///
/// # Errors
///
/// Fails if the file is unreadable or the resulting configuration is invalid.
pub fn load(file: &Path) -> Result<Config, ConfigError> {
    load_with_errors(file).map_err(first_error)
}

/// Like [`load`], but fails with all errors, of which there is at least one.
#[allow(clippy::disallowed_methods, reason = "I/O boundary: read before the node and its I/O traits exist")]
pub(crate) fn load_with_errors(file: &Path) -> Result<Config, Vec<ConfigError>> {
    let name = file.display().to_string();
    let text = std::fs::read_to_string(file)
        .map_err(|error| vec![ConfigError(format!("cannot read {name}: {error}"))])?;
    parse_with_errors(&name, &text, &env::overrides(std::env::vars_os()).map_err(|error| vec![error])?)
}

/// Returns a copy with one key set to `value`, written as in an environment variable. Fails if the key or
/// value is invalid.
pub(crate) fn with_value(config: &Config, key: &str, value: &str) -> Result<Config, ConfigError> {
    const SOURCE: &str = "the current configuration";
    value_of(config, key)?;
    let text = toml::to_string(config).map_err(|error| ConfigError::at(SOURCE, error))?;
    parse(SOURCE, &text, &[(key.to_owned(), value.to_owned())])
}

/// Returns a note that names the working directory, if a configured path depends on it.
pub(crate) fn relative_paths(Config { node, internode, client, admin, log, .. }: &Config) -> Option<String> {
    let own = [&internode.ca, &internode.certificate, &internode.key, &node.data_dir, &log.file];
    let logins = [&client.ca, &client.certificate, &client.key, &client.superuser_file, &admin.token_file];
    let path = own.into_iter().chain(logins).find(|at| at.is_relative() && !at.as_os_str().is_empty())?;
    Some(format!(
        "relative paths such as {} are resolved against the working directory, now {}, wherever the \
         configuration file is: run this command in the directory that has them, or use absolute paths",
        path.display(),
        std::env::current_dir().ok()?.display()
    ))
}
