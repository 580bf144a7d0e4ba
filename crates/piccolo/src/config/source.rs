//! Merges the file, the environment and the `--set` options into one configuration.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::document::Document;
use super::entry::{Entry, Finding, Place};
use super::environment::{self, CLIENT_PASSWORD, Variables};
use super::spelling::Kind;
use super::{Config, PEER_PORT, contradictions, files, settings};

/// The file that is read if it exists and no other is named.
const DEFAULT_PATH: &str = "config.toml";
/// A larger file was named by mistake.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why there is no configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("{}: no such file; check the --config option", path.display())]
    Missing { path: PathBuf },
    #[error("{}: cannot be read: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{}", .0.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n"))]
    Invalid(Vec<Finding>),
}

impl From<Finding> for ConfigError {
    fn from(finding: Finding) -> ConfigError {
        ConfigError::Invalid(vec![finding])
    }
}

/// A valid configuration.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) config: Config,
    /// The file, if one was read.
    pub(crate) path: Option<PathBuf>,
    /// Values that were accepted but are probably not what was meant.
    pub(crate) warnings: Vec<Finding>,
}

/// Reads the file `explicit`, else `config.toml` if it exists. The environment overrides the file,
/// and the `KEY=VALUE` of `options` override both.
///
/// # Errors
/// All unknown keys and invalid values, even overridden ones; if there are none, all contradictions.
pub(crate) fn load(explicit: Option<&Path>, options: &[String]) -> Result<Loaded, ConfigError> {
    load_with(explicit, &std::env::vars_os().collect(), options)
}

fn load_with(
    explicit: Option<&Path>,
    variables: &Variables,
    options: &[String],
) -> Result<Loaded, ConfigError> {
    let document = read_document(explicit)?;
    let mut warnings = Vec::new();
    let mut all = document
        .as_ref()
        .map_or(Ok(Vec::new()), Document::entries)?;
    all.extend(environment::entries(variables, &mut warnings));
    all.extend(options.iter().map(|option| Entry::from_option(option)));
    let mut entries = last_of_each_key(all)?;

    warnings.extend(entries.iter().filter_map(Entry::unexpanded));
    warnings.extend(entries.iter().filter_map(Entry::trailing_newline));
    warnings.extend(entries.iter().filter_map(Entry::without_effect));
    for entry in entries.iter_mut().filter(|entry| entry.kind == Kind::Path) {
        warnings.extend(files::expand_home(entry)?);
    }
    for key in [
        "discovery.secret",
        "discovery.other_secret",
        "redis.password",
    ] {
        warnings.extend(files::read_secret(key, &mut entries)?);
    }
    let mut config = merge(&entries, PEER_PORT);
    if config.discovery.bind_port != 0 {
        config = merge(&entries, config.discovery.bind_port);
    }
    check(&config, &entries)?;
    if variables.contains_key(OsStr::new(CLIENT_PASSWORD)) && config.redis.password.is_none() {
        warnings.push(Place::Variable(CLIENT_PASSWORD.to_owned()).finding(
            "only subcommands such as `piccolo status` use it, and no password is configured for \
             this node; set PICCOLO_REDIS_PASSWORD to require one",
        ));
    }
    Ok(Loaded {
        config,
        path: document.map(|document| document.path),
        warnings,
    })
}

fn read_document(explicit: Option<&Path>) -> Result<Option<Document>, ConfigError> {
    let path = explicit.unwrap_or(Path::new(DEFAULT_PATH)).to_owned();
    match files::read(&path, FILE_BYTES_MAX) {
        Ok(bytes) => Ok(Some(Document::new(&path, &bytes)?)),
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(ConfigError::Unreadable { path, source })
        }
        Err(_) if explicit.is_some() => Err(ConfigError::Missing { path }),
        Err(_) => Ok(None),
    }
}

/// The entries in force, still in rising precedence.
fn last_of_each_key(all: Vec<Result<Entry, Finding>>) -> Result<Vec<Entry>, ConfigError> {
    let (mut entries, mut findings) = (Vec::<Entry>::new(), Vec::new());
    for entry in all {
        match entry {
            Ok(entry) => {
                entries.retain(|earlier| earlier.key != entry.key);
                entries.push(entry);
            }
            Err(finding) => findings.push(finding),
        }
    }
    require_none(findings).map(|()| entries)
}

fn merge(entries: &[Entry], peer_port: u16) -> Config {
    const CHECKED: &str = "each entry was validated";
    let (mut table, mut settings) = (toml::Table::new(), BTreeMap::new());
    for entry in entries {
        if let Some(setting) = settings::by_key(&entry.key) {
            let value = settings::parse(setting, &entry.value).expect(CHECKED);
            settings.insert(setting.name(), value);
        } else {
            entry.put_into(&mut table, peer_port);
        }
    }
    Config {
        settings,
        ..Config::deserialize(table).expect(CHECKED)
    }
}

fn check(config: &Config, entries: &[Entry]) -> Result<(), ConfigError> {
    let findings = contradictions::find(config).into_iter().map(|found| {
        let entry = found
            .keys
            .iter()
            .find_map(|key| entries.iter().rfind(|entry| entry.key == *key));
        let place = entry.map_or(&Place::Default, |entry| &entry.place);
        place.finding(format!("{}: {}", found.keys[0], found.message))
    });
    require_none(findings.collect())
}

fn require_none(findings: Vec<Finding>) -> Result<(), ConfigError> {
    match findings.is_empty() {
        true => Ok(()),
        false => Err(ConfigError::Invalid(findings)),
    }
}

#[cfg(test)]
mod tests;
