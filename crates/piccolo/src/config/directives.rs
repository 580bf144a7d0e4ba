//! Translates the directives of `redis-server` into configuration keys (ADR 48).
//!
//! Each directive takes effect, is listed as having none, or is refused with a remedy.

mod reader;
mod syntax;
mod table;

use std::path::PathBuf;

use server::{ClusterSetting, Password};

use super::entry::{Entry, Finding, Place};
use super::spelling::Kind;
use super::{Config, REDIS_PORT, keys, settings};
use reader::Directives;
pub(crate) use syntax::RedisArguments;
use syntax::{Directive, stem};

const DUMP_FILE: &str = "dump.rdb";
/// More errors than this are not reported: the file is probably another program's.
const ERRORS_MAX: usize = 100;

/// What follows from starting a node like `redis-server`, besides keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RedisStart {
    /// No `discovery` key is set, so the node neither joins nor admits another.
    pub(crate) is_standalone: bool,
    /// Distinguishes standalone nodes that share a data directory.
    pub(crate) instance: Option<String>,
    /// Whether `http.bind_port` may be replaced by any free port.
    pub(crate) has_default_http_port: bool,
    /// The settings that directives give, including `requirepass`.
    pub(crate) settings: Vec<&'static str>,
    /// The last `dir` alone, if an earlier one changes its meaning. Version 0.4.0 kept the data there.
    pub(crate) former_data_dir: Option<PathBuf>,
    file_names: RedisFileNames,
}

/// Where Redis would keep its data.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RedisFileNames {
    pub(crate) dump: String,
    pub(crate) aof: String,
    pub(crate) aof_directory: String,
    /// The value of `appendonly`, if it is given.
    pub(crate) is_append_only: Option<bool>,
}

impl RedisFileNames {
    fn of(directives: &Directives) -> RedisFileNames {
        let value = |name, default| directives.value(name).unwrap_or(default).to_owned();
        RedisFileNames {
            dump: value("dbfilename", DUMP_FILE),
            aof: value("appendfilename", "appendonly.aof"),
            aof_directory: value("appenddirname", "appendonlydir"),
            is_append_only: directives
                .value("appendonly")
                .map(|it| it.eq_ignore_ascii_case("yes")),
        }
    }
}

impl Default for RedisFileNames {
    fn default() -> RedisFileNames {
        RedisFileNames::of(&Directives::default())
    }
}

/// The result of translating.
pub(super) struct Translation {
    directives: Directives,
    start: RedisStart,
    other_keys: Vec<String>,
    pub(super) entries: Vec<Result<Entry, Finding>>,
    pub(super) warnings: Vec<Finding>,
    pub(super) without_effect: Vec<String>,
}

impl Translation {
    /// `other_keys` are those that the other sources set.
    pub(super) fn of(arguments: &RedisArguments, other_keys: &[&str]) -> Translation {
        let has = |prefix| other_keys.iter().any(|key| key.starts_with(prefix));
        let mut directives = Directives::read(arguments);
        let mut it = Translation {
            entries: directives.errors.drain(..).map(Err).collect(),
            start: RedisStart {
                is_standalone: !has("discovery."),
                has_default_http_port: !has("http.bind_port"),
                ..RedisStart::default()
            },
            directives,
            other_keys: other_keys.iter().map(|&key| key.to_owned()).collect(),
            warnings: Vec::new(),
            without_effect: Vec::new(),
        };
        for (directive, place) in it.directives.all.clone() {
            if let Err(why) = it.translate(&directive, &place) {
                it.entries.push(Err(about(&directive.name, &place, &why)));
            }
        }
        // Redis asks for client certificates by default.
        if it.has_tls_port()
            && it.directives.value("tls-auth-clients").is_none()
            && !has("tls.client_auth")
        {
            let place = Place::Option("tls-auth-clients, which is yes by default".to_owned());
            it.set("tls.client_auth", "required", &place);
        }
        // HTTP would be a way around the socket's permissions, or around TLS.
        if it.directives.value("port") == Some("0") && !has("http.enabled") {
            it.set("http.enabled", "false", &Place::Default);
        }
        let mut errors = 0;
        it.entries.retain(|entry| {
            errors += usize::from(entry.is_err());
            errors <= ERRORS_MAX
        });
        it
    }

    /// Completes the description of the start. `has_directory` tells whether any source sets `node.data_dir`.
    pub(super) fn start(&self, config: &Config, has_directory: bool) -> RedisStart {
        let file_names = RedisFileNames::of(&self.directives);
        let last_dir = self.directives.value("dir").map(PathBuf::from);
        let is_former = |last: &PathBuf| {
            config.node.data_dir == self.directives.directory && *last != config.node.data_dir
        };
        let redis = &config.redis;
        let endpoint = match (redis.plaintext, redis.tls_port, &redis.unix_socket) {
            (false, Some(port), _) => Some(port.to_string()),
            (false, _, Some(path)) => Some(path.to_string_lossy().replace('/', "_")),
            _ => (redis.bind_port != REDIS_PORT).then(|| redis.bind_port.to_string()),
        };
        let dump = Some(file_names.dump.clone()).filter(|it| it != DUMP_FILE);
        let instance = dump.or(endpoint.filter(|_| !has_directory));
        RedisStart {
            instance: instance.filter(|_| self.start.is_standalone),
            former_data_dir: last_dir.filter(is_former),
            file_names,
            ..self.start.clone()
        }
    }

    fn has_tls_port(&self) -> bool {
        self.directives
            .value("tls-port")
            .is_some_and(|it| it != "0")
    }

    /// Also true for `<key>_file`.
    fn is_set_elsewhere(&self, key: &str) -> bool {
        self.other_keys
            .iter()
            .any(|it| it == key || it.strip_suffix("_file") == Some(key))
    }

    fn translate(&mut self, directive: &Directive, place: &Place) -> Result<(), String> {
        let (name, value) = (&*directive.name, directive.values.join(" "));
        let word = value.to_ascii_lowercase();
        if let Some((_, harmless, remedy)) = table::REFUSED.iter().find(|it| it.0 == name) {
            // CONFIG REWRITE repeats `requirepass` in the default user's line, which then asks for nothing more.
            let password = self.directives.value("requirepass").unwrap_or_default();
            let word = match Password::of(password.as_bytes()) {
                Some(password) => word.replace(&password.text(), "nopass"),
                None => word,
            };
            return match harmless.contains(&&*word) && !directive.values.is_empty() {
                true => Ok(()),
                false => Err(format!("not supported: {remedy}")),
            };
        }
        let setting = ClusterSetting::by_name(name);
        if setting.is_none() {
            check_name_and_arity(directive)?;
        }
        let key = table::KEYS.iter().find(|it| it.0 == name).map(|it| it.1);
        match (name, &*word) {
            _ if directive.values.is_empty() => return Err("expected a value".into()),
            ("appendonly", "yes") | ("tls-port" | "unixsocketperm", "0") => {}
            ("appendonly", "no") => {
                self.ignore("appendonly no (every write is logged and survives a restart)");
            }
            ("appendonly", _) => return Err("expected yes or no".into()),
            ("databases", _) if matches!(word.parse::<u8>(), Ok(1..16)) => {
                self.ignore("databases (there are at least 16)");
            }
            ("dbfilename" | "appendfilename" | "appenddirname", _) if word.contains('/') => {
                return Err("expected a file name without a directory".into());
            }
            ("dbfilename" | "appendfilename" | "appenddirname", _) => {}
            ("loglevel", _) => self.set("log.level", log_level(&word)?, place),
            ("port" | "tls-port", _) if word.parse::<u16>().is_err() => {
                return Err("expected a number from 1 to 65535, or 0 to turn the port off".into());
            }
            ("port", "0") => self.set("redis.plaintext", "false", place),
            ("tls-cluster" | "tls-replication", "yes") if !self.start.is_standalone => {
                self.set("discovery.tls", "required", place);
            }
            ("tls-auth-clients", _)
                if !self.has_tls_port() && !self.is_set_elsewhere("redis.tls_port") =>
            {
                self.ignore(name);
            }
            ("dir", _) => {
                let directory = self.directives.directory.to_string_lossy().into_owned();
                self.set("node.data_dir", &directory, place);
            }
            _ if let Some(setting) = setting => self.set_setting(setting, &value, place)?,
            _ if let Some(key) = key => self.set_key(name, key, &value, place),
            _ => self.ignore(name),
        }
        Ok(())
    }

    fn set_key(&mut self, name: &str, key: &str, value: &str, place: &Place) {
        let is_path = keys::kind(key) == Some(Kind::Path);
        let may_be_empty = is_path || ["requirepass", "availability-zone"].contains(&name);
        match name {
            _ if value.is_empty() && may_be_empty => {
                if self.is_set_elsewhere(key) {
                    self.ignore(&format!("{name} \"\" ({key} is set)"));
                }
                return;
            }
            "requirepass" => self.start.settings.push("requirepass"),
            "appendfsync" if !value.eq_ignore_ascii_case("always") => {
                let why = format!(
                    "`{value}` lowers durability: a power failure can lose acknowledged writes; the default is `always`"
                );
                self.warnings.push(about(name, place, &why));
            }
            _ => {}
        }
        if is_path && !value.starts_with("~/") {
            let path = self.directives.directory.join(value);
            return self.set(key, &path.to_string_lossy(), place);
        }
        self.set(key, value, place);
    }

    fn set_setting(
        &mut self,
        setting: ClusterSetting,
        value: &str,
        place: &Place,
    ) -> Result<(), String> {
        let stored = settings::parse(setting, &value.into())?;
        // In a cluster, the status warns if there are too few voters.
        let voters = if self.start.is_standalone {
            1
        } else {
            usize::MAX
        };
        (setting.check_protection(&stored, voters))
            .map_err(|why| format!("not supported, so remove it: {why}"))?;
        if setting.why_ignored().is_some() {
            self.ignore(setting.name());
        }
        self.start.settings.push(setting.name());
        self.set(&settings::key(setting.name()), value, place);
        Ok(())
    }

    fn set(&mut self, key: &str, value: &str, place: &Place) {
        self.entries
            .push(Entry::new(key, value.into(), place.clone()));
    }

    fn ignore(&mut self, what: &str) {
        self.without_effect.push(what.to_owned());
    }
}

impl Config {
    /// The names under which Redis would keep its data, given this configuration.
    pub(crate) fn redis_file_names(&self) -> RedisFileNames {
        let start = self.redis_start.as_ref();
        start.map(|it| it.file_names.clone()).unwrap_or_default()
    }
}

/// The place of an option is its name already.
fn about(name: &str, place: &Place, message: &str) -> Finding {
    match place {
        Place::Option(_) => place.finding(message),
        _ => place.finding(format!("{}: {message}", stem(name))),
    }
}

/// For a directive that is no cluster setting.
fn check_name_and_arity(Directive { name, values }: &Directive) -> Result<(), String> {
    if let Some(other) = name[stem(name).len()..].chars().next() {
        return Err(format!(
            "unexpected {other:?}, expected a name, a space and a value"
        ));
    }
    if !table::names().any(|it| it == name) && !table::is_without_effect(name) {
        let names = table::names().chain(ClusterSetting::all().map(ClusterSetting::name));
        return Err(match keys::nearest(name, names, |it| it) {
            Some(meant) => format!("unknown directive; did you mean `{meant}`?"),
            None => "neither an option of Piccolo nor a directive of Redis; see `piccolo --help`"
                .to_owned(),
        });
    }
    match values.len() {
        2.. if values[0].starts_with("--") => {
            Err("the value is missing, as after an unset variable".into())
        }
        count @ 2.. if name != "bind" => Err(format!(
            "{count} values, expected one; quote a value with spaces, and put a comment on a line of its own"
        )),
        _ => Ok(()),
    }
}

fn log_level(word: &str) -> Result<&'static str, &'static str> {
    match word {
        "debug" => Ok("debug"),
        "verbose" | "notice" => Ok("info"),
        "warning" => Ok("warn"),
        "nothing" => Ok("error"),
        _ => Err("expected debug, verbose, notice, warning or nothing"),
    }
}
