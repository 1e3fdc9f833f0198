//! `client.toml`: the per-user configuration file of the client subcommands.

use anyhow::{Context, bail};
use dunlin_terminal::or_variable;
use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use toml::de::{DeTable, DeValue};

/// Keys allowed in `client.toml`; in a dotted key, the part before the dot is the section.
const KEYS: [&str; 10] = [
    "hosts",
    "timeout",
    "consistency",
    "user",
    "password",
    "password_file",
    "tls.ca",
    "tls.cert",
    "tls.key",
    "tls.server_name",
];

/// The entries of `client.toml`, each with its line number; empty if there is no file.
#[derive(Debug, Default)]
pub struct ClientConfigFile {
    path: PathBuf,
    entries: BTreeMap<&'static str, ConfigEntry>,
}

#[derive(Debug)]
struct ConfigEntry {
    value: String,
    line: usize,
}

impl ClientConfigFile {
    /// Loads the file named by `--client-config` or `DUNLIN_CLIENT_CONFIG`, or else the user's default file,
    /// which may be absent.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, is not valid TOML, or has an unknown key or unsupported value.
    pub fn load(named: Option<&Path>) -> anyhow::Result<ClientConfigFile> {
        let (path, required) = match or_variable(named.map(Path::to_owned), "DUNLIN_CLIENT_CONFIG")? {
            Some(path) => (path, true),
            None => match default_path() {
                Some(path) => (path, false),
                None => return Ok(ClientConfigFile::default()),
            },
        };
        match std::fs::read_to_string(&path) {
            Ok(text) => ClientConfigFile::parse(path, &text),
            Err(error) if !required && absent(error.kind()) => Ok(ClientConfigFile::default()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    fn parse(path: PathBuf, text: &str) -> anyhow::Result<ClientConfigFile> {
        let table = DeTable::parse(text)
            .map_err(|error| anyhow::anyhow!("{}: {}", path.display(), error.to_string().trim_end()))?;
        let line = |at: usize| text[..at].matches('\n').count() + 1;

        let mut entries = BTreeMap::new();
        for (section, value) in table.get_ref() {
            let name = section.get_ref().as_ref();
            let inner = match value.get_ref() {
                DeValue::Table(inner) => inner
                    .iter()
                    .map(|(key, value)| (format!("{name}.{}", key.get_ref()), key, value))
                    .collect(),
                _ => vec![(name.to_owned(), section, value)],
            };

            for (full, key, value) in inner {
                let line = line(key.span().start);
                let location = format!("{}:{line}", path.display());
                let Some(known) = KEYS.into_iter().find(|known| *known == full) else {
                    bail!("{location}: unknown key {full:?}{}", hint(&full));
                };
                let value = text_of(value.get_ref()).with_context(|| {
                    format!("{location}: {full} must be a string, a number or a list of strings")
                })?;
                entries.insert(known, ConfigEntry { value, line });
            }
        }
        Ok(ClientConfigFile { path, entries })
    }

    /// Returns the command-line `option` if it is given, else the environment variable `name`, else `key` of this file.
    pub fn pick<T: FromStr<Err: fmt::Display>>(
        &self,
        option: Option<T>,
        name: &'static str,
        key: &str,
    ) -> anyhow::Result<Option<T>> {
        or_variable(option, name)?.map_or_else(|| self.get(key), |given| Ok(Some(given)))
    }

    /// Like [`Self::pick`], for a path.
    pub fn pick_path(
        &self,
        option: &Option<PathBuf>,
        name: &'static str,
        key: &str,
    ) -> anyhow::Result<Option<PathBuf>> {
        or_variable(option.clone(), name)?.map_or_else(|| self.path(key), |given| Ok(Some(given)))
    }

    /// Parses the value of `key`; returns `None` if the key is not set.
    ///
    /// # Errors
    ///
    /// Fails with the file and line if the value cannot be parsed.
    pub fn get<T: FromStr<Err: fmt::Display>>(&self, key: &str) -> anyhow::Result<Option<T>> {
        let Some(ConfigEntry { value, line }) = self.entries.get(key) else { return Ok(None) };
        value
            .parse()
            .map(Some)
            .map_err(|error| anyhow::anyhow!("{}:{line}: {key} = {value:?}: {error}", self.path.display()))
    }

    /// Returns the value of `key` as a path, resolved relative to the file's directory.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be parsed as a path.
    pub fn path(&self, key: &str) -> anyhow::Result<Option<PathBuf>> {
        let beside = self.path.parent().unwrap_or(Path::new(""));
        Ok(self.get::<PathBuf>(key)?.map(|path| beside.join(path)))
    }
}

/// Returns the default path: `$XDG_CONFIG_HOME/dunlin/client.toml`, or the same below `~/.config`.
fn default_path() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config =
        directory("XDG_CONFIG_HOME").or_else(|| directory("HOME").map(|home| home.join(".config")))?;
    Some(config.join("dunlin").join("client.toml"))
}

fn absent(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn text_of(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(n) => Some(n.to_string()),
        DeValue::Float(x) => Some(x.to_string()),
        DeValue::Array(items) => {
            let items = items.iter().map(|item| match item.get_ref() {
                DeValue::String(text) => Some(text.to_string()),
                _ => None,
            });
            Some(items.collect::<Option<Vec<_>>>()?.join(","))
        }
        _ => None,
    }
}

/// Returns a hint for an unknown key: the closest known key, or the list of all keys.
fn hint(key: &str) -> String {
    let last = |key: &str| key.rsplit('.').next().unwrap_or_default().to_owned();
    let same = KEYS.into_iter().find(|known| last(known) == last(key));
    let near = || {
        let distance = |known: &str| strsim::damerau_levenshtein(key, known);
        KEYS.into_iter()
            .min_by_key(|known| distance(known))
            .filter(|known| distance(known) <= key.len().max(3) / 2)
    };
    match same.or_else(near) {
        Some(near) => format!("; did you mean {near:?}?"),
        None => format!("; the keys are {}", KEYS.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> anyhow::Result<ClientConfigFile> {
        ClientConfigFile::parse("/etc/dunlin/client.toml".into(), text)
    }

    #[test]
    fn values_are_parsed_and_paths_are_relative_to_the_file() {
        let file =
            parse("hosts = ['a', \"b:7\"]\ntimeout = 2.5\n[tls]\nca = 'ca.crt'\nkey = '/k'\n").unwrap();
        assert_eq!(file.get::<String>("hosts").unwrap().as_deref(), Some("a,b:7"));
        assert_eq!(file.get::<f64>("timeout").unwrap(), Some(2.5));
        assert_eq!(file.path("tls.ca").unwrap(), Some("/etc/dunlin/ca.crt".into()));
        assert_eq!(file.path("tls.key").unwrap(), Some("/k".into()));
        assert_eq!(file.get::<String>("user").unwrap(), None);
    }

    #[test]
    fn errors_name_the_file_and_line() {
        for (text, part) in [
            ("\nhost = 'a'", "client.toml:2: unknown key \"host\"; did you mean \"hosts\"?"),
            (
                "[tls]\nserver-name = 'a'",
                "client.toml:2: unknown key \"tls.server-name\"; did you mean \"tls.server_name\"?",
            ),
            ("ca = 'a'", "did you mean \"tls.ca\"?"),
            ("xylophone = 1", "the keys are hosts, "),
            ("hosts = [1]", "client.toml:1: hosts must be a string"),
            ("hosts = ", "client.toml: "),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
        let error =
            parse("user = 'a'\ntimeout = 'soon'").unwrap().get::<f64>("timeout").unwrap_err().to_string();
        assert!(error.starts_with("/etc/dunlin/client.toml:2: timeout = \"soon\": "), "{error}");
    }
}
