//! Merges the file, the environment, the directives of `redis-server` and the `--set` options into one configuration.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::directives::{RedisArguments, Translation};
use super::document::Document;
use super::entry::{Entry, Finding, Place};
use super::environment::{self, CLIENT_PASSWORD, Variables};
use super::spelling::Kind;
use super::{Config, PEER_PORT, contradictions, files, settings};

/// The file that is read if it exists and no other is named.
const DEFAULT_PATH: &str = "config.toml";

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
    /// A line that lists the directives without effect.
    pub(crate) note: Option<String>,
}

/// Reads the file `explicit`, else `config.toml` if it exists. The environment overrides the file,
/// `redis` overrides both, and the `KEY=VALUE` of `options` override all.
///
/// # Errors
/// All unknown keys and invalid values, even overridden ones; if there are none, all contradictions.
pub(crate) fn load(
    explicit: Option<&Path>,
    redis: Option<&RedisArguments>,
    options: &[String],
) -> Result<Loaded, ConfigError> {
    load_with(explicit, &std::env::vars_os().collect(), redis, options)
}

fn load_with(
    explicit: Option<&Path>,
    variables: &Variables,
    redis: Option<&RedisArguments>,
    options: &[String],
) -> Result<Loaded, ConfigError> {
    // A fixture may run in a project whose `config.toml` is another program's.
    let document = match redis.is_some_and(|it| it.has_redis_name || it.file.is_some()) {
        true if explicit.is_none() => None,
        _ => read_document(explicit)?,
    };
    let mut warnings = Vec::new();
    let mut all = document
        .as_ref()
        .map_or(Ok(Vec::new()), Document::entries)?;
    all.extend(environment::entries(variables));
    let options = Vec::from_iter(options.iter().map(|option| Entry::from_option(option)));
    let own = || all.iter().chain(&options).flatten();
    warnings.extend(own().filter_map(Entry::without_effect));
    let mut translation =
        redis.map(|it| Translation::of(it, &Vec::from_iter(own().map(|it| &*it.key))));
    if let Some(translation) = &mut translation {
        all.append(&mut translation.entries);
        warnings.append(&mut translation.warnings);
    }
    all.extend(options);
    let mut entries = last_of_each_key(all)?;

    entries.iter().try_for_each(Entry::check_expanded)?;
    warnings.extend(environment::check_unknown(variables, &entries)?);
    warnings.extend(entries.iter().filter_map(Entry::trailing_newline));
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
    let has_directory = entries.iter().any(|entry| entry.key == "node.data_dir");
    config.redis_start = translation
        .as_ref()
        .map(|it| it.start(&config, has_directory));
    if config.standalone().is_some() {
        config.discovery.bind_port = 0;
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
        path: document
            .map(|document| document.path)
            .or_else(|| redis?.file.clone()),
        warnings,
        note: translation
            .filter(|it| !it.without_effect.is_empty())
            .map(|it| {
                format!(
                    "these directives have no effect: {}",
                    it.without_effect.join(", ")
                )
            }),
    })
}

fn read_document(explicit: Option<&Path>) -> Result<Option<Document>, ConfigError> {
    let path = explicit.unwrap_or(Path::new(DEFAULT_PATH)).to_owned();
    match files::read(&path, files::CONFIG_BYTES_MAX) {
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
