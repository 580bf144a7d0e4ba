//! Collects the directives of a `redis.conf`, of the files that it includes, and of the command line.

use std::io;
use std::path::{Path, PathBuf};

use super::syntax::{Directive, RedisArguments, stem};
use crate::config::entry::{Finding, Place};
use crate::config::files::{self, CONFIG_BYTES_MAX};

/// The limit for all files together, which also ends a cycle of includes.
const FILES_MAX: usize = 64;
/// The limit for all directives together.
const DIRECTIVES_MAX: usize = 10_000;

/// The directives in force.
#[derive(Default)]
pub(super) struct Directives {
    pub(super) all: Vec<(Directive, Place)>,
    pub(super) errors: Vec<Finding>,
    /// Redis changes its working directory at `dir`, so a later `dir` or `include` is relative to that, and other paths to
    /// the last one.
    pub(super) directory: PathBuf,
    files: usize,
    count: usize,
}

impl Directives {
    pub(super) fn read(arguments: &RedisArguments) -> Directives {
        let mut directives = Directives::default();
        if let Some(path) = &arguments.file {
            directives.include(path, &Place::Option("the command line".to_owned()));
        }
        for option in &arguments.options {
            let place = Place::Option(format!("--{}", stem(&option.name)));
            directives.add(option.clone(), place);
        }
        directives
    }

    /// The first value of the directive, if it is given.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        let (directive, _) = self.all.iter().find(|(it, _)| it.name == name)?;
        directive.values.first().map(String::as_str)
    }

    fn include(&mut self, path: &Path, from: &Place) {
        self.files += 1;
        let refuse = |why: String| Err(io::Error::other(why));
        let bytes = match &*path.to_string_lossy() {
            _ if self.files > FILES_MAX => refuse(format!(
                "more than {FILES_MAX} files are included; look for a cycle"
            )),
            "-" => files::read_from(io::stdin(), CONFIG_BYTES_MAX),
            name if name.ends_with(".toml") => refuse("give a TOML file with --config".into()),
            name if name.contains('*') => {
                refuse("wildcards are not expanded; include each file".into())
            }
            _ => files::read(path, CONFIG_BYTES_MAX),
        };
        let bytes = bytes.unwrap_or_else(|error| {
            let message = format!("cannot read {}: {error}", path.display());
            self.errors.push(from.finding(message));
            Vec::new()
        });
        // Without a line feed, the lines end in carriage returns.
        let end = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
        for (line, text) in (1..).zip(bytes.split(|byte| *byte == end)) {
            let Some(parsed) = Directive::parse(text).transpose() else {
                continue;
            };
            let place = Place::File {
                path: path.to_owned(),
                line,
                column: 1,
            };
            self.count += 1;
            match parsed {
                _ if self.count > DIRECTIVES_MAX => {
                    return self
                        .errors
                        .push(place.finding(format!("more than {DIRECTIVES_MAX} directives")));
                }
                Ok(directive) => self.add(directive, place),
                Err(why) => self.errors.push(place.finding(why)),
            }
        }
    }

    /// A directive replaces an earlier one of its name, unless Redis adds them up.
    fn add(&mut self, mut directive: Directive, place: Place) {
        if directive.name == "slaveof" {
            directive.name = "replicaof".to_owned();
        }
        let earlier = self.all.iter().position(|it| it.0.name == directive.name);
        match (&*directive.name, &directive.values[..], earlier) {
            ("include", [path], _) => return self.include(&self.directory.join(path), &place),
            ("loadmodule" | "rename-command" | "user", ..) => {
                return self.all.push((directive, place));
            }
            ("dir", [path], _) if path.is_empty() || Path::new(path).starts_with("~") => {
                self.directory = path.into();
            }
            ("dir", [path], _) => self.directory = self.directory.join(path).components().collect(),
            // A list in a Compose file passes the quotes on.
            ("save", values, _) if values.concat().trim_matches(['"', '\'']).is_empty() => {
                directive.values = vec![String::new()];
            }
            ("save" | "client-output-buffer-limit", _, Some(at)) => {
                return self.all[at].0.values.append(&mut directive.values);
            }
            _ => {}
        }
        if let Some(at) = earlier {
            self.all.remove(at);
        }
        self.all.push((directive, place));
    }
}
