//! Search indexes and their aliases: reads their definitions from a source, and creates them on the target.
//!
//! A file of Piccolo has the exact arguments of `FT.CREATE`, and a running Piccolo sends them to a user who may run `SYNC`.
//! Redis's files and snapshots are decoded into such arguments. Otherwise `FT.INFO` describes each index, without its aliases and some
//! options, which is reported. An index of the target is never dropped: the new definition might then be refused.

use std::sync::atomic::AtomicBool;

use anyhow::{Result, anyhow};
use rdb::SearchIndexes;
use rdb::auxiliary::Definitions;
use resp::Value;
use resp::client::request;

use super::description;
use super::extras::Extras;
use super::files::Files;
use crate::control::{Target, fields};
use crate::export::snapshot::Download;
use crate::link::{Link, Patience, may_pass};
use crate::tally::Tally;

/// The reason under which FT commands of an AOF or a replication stream are listed, unless they are applied.
pub(super) const COMMANDS: &str = "search commands (repeat them on the target)";
/// The same for indexes that are known to exist, and cannot be listed.
pub(super) const DENIED: &str = "search indexes, because the source's user may not run FT._LIST";
const DIFFERENT: &str = "search indexes whose names the target uses for other definitions \
                         (run FT.DROPINDEX there, and import again)";

const SETTINGS: &str = "search options that change results, and have other values on the target";
/// The options of `FT.CONFIG` on which results depend, each with the value that Piccolo has unless it reports another.
const OPTIONS: [(&str, &str); 4] = [
    ("DEFAULT_DIALECT", "1"),
    ("DEFAULT_SCORER", "BM25STD"),
    ("MINSTEMLEN", "4"),
    ("MIN_PHONETIC_TERM_LEN", "3"),
];

/// The search indexes of a file or a server.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) definitions: Definitions,
    /// The indexes whose definitions could not be read.
    pub(crate) unread: Tally,
    /// The user may not list them, so there may be some.
    pub(super) is_denied: bool,
    /// The definitions come from `FT.INFO`.
    is_described: bool,
    /// Those of [`OPTIONS`] that a server reports, with its values.
    options: Vec<((&'static str, &'static str), Vec<u8>)>,
}

/// A connection for FT commands.
struct Engine<'s> {
    server: &'s Target,
    link: Link<'s>,
    stop: &'s AtomicBool,
    /// An earlier attempt of the last command may have taken effect.
    is_in_doubt: bool,
    /// What [`Download::definitions`] has returned, once it was needed.
    exact: Option<Result<Definitions, String>>,
}

impl<'s> Engine<'s> {
    fn connect(server: &'s Target, stop: &'s AtomicBool) -> Result<Engine<'s>> {
        Ok(Engine {
            server,
            link: Link::new(server, stop)?,
            stop,
            is_in_doubt: false,
            exact: None,
        })
    }

    /// Repeats a command until its reply is final. The inner error is an error reply.
    fn call(&mut self, args: &[&[u8]]) -> Result<Result<Value, String>> {
        let (mut bytes, mut patience) = (Vec::new(), Patience::new(self.stop));
        request(&mut bytes, args);
        self.is_in_doubt = false;
        loop {
            let mut answers = self.link.ask(0, &bytes, 1)?;
            self.is_in_doubt |= answers.repeated;
            let text = match answers.replies.pop().unwrap_or(Value::Null) {
                Value::Error(text) => text,
                reply => return Ok(Ok(reply)),
            };
            if text.starts_with("UNCERTAIN") {
                self.is_in_doubt = true;
            } else if !may_pass(&text) {
                return Ok(Err(text));
            }
            patience.wait(anyhow!("{} replied {text}", self.server))?;
        }
    }

    /// A field of `INFO`.
    fn info(&mut self, section: &[u8], name: &str) -> Result<Option<String>> {
        Ok(match self.call(&[b"INFO", section])? {
            Ok(Value::Bulk(text)) => fields(&String::from_utf8_lossy(&text)).remove(name),
            _ => None,
        })
    }

    /// The exact definitions, if the server is a Piccolo that sends them.
    fn exact(&mut self) -> Result<Option<&Definitions>> {
        if self.exact.is_none() {
            self.exact = Some(match self.info(b"piccolo", "piccolo_version")? {
                Some(_) => Download::definitions(self.server)?,
                None => Err("it is not a Piccolo node".into()),
            });
        }
        Ok(self.exact.as_ref().and_then(|it| it.as_ref().ok()))
    }

    /// The value of an option of `FT.CONFIG`.
    fn option(&mut self, name: &str) -> Result<Option<Vec<u8>>> {
        Ok(match self.call(&[b"FT.CONFIG", b"GET", name.as_bytes()])? {
            Ok(Value::Array(pairs)) => {
                (pairs.iter()).find_map(|pair| description::word(description::entry(pair, name)?))
            }
            _ => None,
        })
    }

    /// The name of the index that has this name or alias.
    fn resolve(&mut self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        let info = self.call(&[b"FT.INFO", name])?.ok();
        Ok(info.and_then(|it| description::word(description::entry(&it, "index_name")?)))
    }

    /// The definition of an index as `FT.INFO` describes it, or why there is none.
    fn describe(&mut self, name: &[u8]) -> Result<Result<Vec<Vec<u8>>, String>> {
        let unknown = || "the reply has an unknown shape".to_owned();
        let info = self.call(&[b"FT.INFO", name])?;
        Ok(info.and_then(|it| description::arguments(&it).ok_or_else(unknown)))
    }

    /// Whether it has this index. A description can only be compared with a description.
    fn has(&mut self, name: &[u8], args: &[Vec<u8>], is_described: bool) -> Result<bool> {
        if self.resolve(name)?.is_none_or(|it| it != name) {
            return Ok(false);
        }
        let exact = self.exact()?.and_then(|it| it.indexes.get(name));
        Ok(exact.is_some_and(|it| it == args)
            || is_described && self.describe(name)?.is_ok_and(|it| it == args))
    }
}

/// Lists the indexes of a server. One without a query engine has none.
///
/// # Errors
/// It stays unavailable.
pub(crate) fn read(server: &Target, extras: &Extras) -> Result<Listing> {
    let stop = AtomicBool::new(false);
    let mut engine = Engine::connect(server, &stop)?;
    let mut listing = list(&mut engine, extras)?;
    for option in OPTIONS
        .into_iter()
        .filter(|_| !listing.definitions.is_empty())
    {
        (listing.options).extend(engine.option(option.0)?.map(|value| (option, value)));
    }
    Ok(listing)
}

fn list(engine: &mut Engine<'_>, extras: &Extras) -> Result<Listing> {
    let mut listing = Listing::default();
    let names = match engine.call(&[b"FT._LIST"])? {
        Ok(names) => description::words(&names),
        Err(text) if text.starts_with("NOPERM") => None,
        // The command is unknown, or needs a newer format.
        Err(_) => Some(Vec::new()),
    };
    if names.as_ref().is_some_and(Vec::is_empty) {
        return Ok(listing);
    }
    if let Some(definitions) = engine.exact()? {
        listing.definitions = definitions.clone();
        return Ok(listing);
    }
    let count = engine.info(b"modules", "search_number_of_indexes")?;
    if names.is_none() && count.as_deref() == Some("0") {
        return Ok(listing);
    }
    // A snapshot is too expensive for a server that may have no query engine.
    let found = match names.is_some() || count.is_some() {
        true => extras.get(engine.server).map_err(String::as_str),
        false => extras.known().ok_or(""),
    };
    let why = match found.map(|it| (&it.indexes, &it.indexes.failure)) {
        Ok((all, None)) if names.iter().flatten().all(|it| is_among(all, it)) => {
            return Ok(Listing::of(all));
        }
        Ok((_, failure)) => failure.as_deref().unwrap_or("it lacks some indexes"),
        Err(why) => why,
    };
    let Some(names) = names else {
        match count {
            Some(_) => listing.unread.refuse(DENIED, b"all"),
            None => listing.is_denied = true,
        }
        return Ok(listing);
    };
    listing.is_described = true;
    let omitted = format!(
        "any aliases, synonyms, EF_RUNTIME, PHONETIC and TEMPORARY of search indexes, which FT.INFO omits \
         (no snapshot of the source shows them: {why})"
    );
    for name in names {
        match engine.describe(&name)? {
            Ok(args) => {
                listing.unread.refuse(&omitted, &name);
                listing.definitions.indexes.insert(name, args);
            }
            Err(why) => {
                let reason = format!("search indexes that FT.INFO does not describe ({why})");
                listing.unread.refuse(&reason, &name);
            }
        }
    }
    Ok(listing)
}

fn is_among(all: &SearchIndexes, name: &[u8]) -> bool {
    all.definitions.indexes.contains_key(name) || all.omitted.contains_key(name)
}

/// [`read`] for the masters of a cluster, each definition once. Indexes belong to database 0.
pub(super) fn read_all<'t>(
    servers: impl Iterator<Item = (&'t Target, &'t Extras)>,
    db: Option<u64>,
) -> Result<Vec<Listing>> {
    let mut listings = Vec::<Listing>::new();
    // A version that is rescued key by key has no indexes.
    for (server, extras) in servers.filter(|it| db.unwrap_or(0) == 0 && !it.0.is_alone()) {
        let mut listing = read(server, extras)?;
        for earlier in &listings {
            let (own, earlier) = (&mut listing.definitions, &earlier.definitions);
            (own.indexes).retain(|name, args| earlier.indexes.get(name) != Some(args));
            (own.aliases).retain(|alias, name| earlier.aliases.get(alias) != Some(name));
        }
        listings.push(listing);
    }
    Ok(listings)
}

impl Listing {
    pub(super) fn of_files(files: &Files) -> Listing {
        match files.only_db.unwrap_or(0) {
            0 => Listing::of(&files.indexes),
            _ => Listing::default(),
        }
    }

    fn of(indexes: &SearchIndexes) -> Listing {
        let mut listing = Listing {
            definitions: indexes.definitions.clone(),
            ..Listing::default()
        };
        for (name, reason) in &indexes.omitted {
            listing.unread.refuse(reason, name);
        }
        if let Some(why) = &indexes.failure {
            let reason = format!(
                "search indexes in a file of Redis ({why}; run FT.CREATE, or import from the running server)"
            );
            listing.unread.refuse(&reason, b"all");
        }
        listing
    }

    /// Prints what may be missing and adds it to `warnings`, unless it is among them.
    pub(crate) fn warn(&self, warnings: &mut Vec<String>) {
        let warning =
            "any search indexes are left out, because the source's user may not run FT._LIST";
        if self.is_denied && !warnings.iter().any(|it| it == warning) {
            eprintln!("warning: {warning}");
            warnings.push(warning.to_owned());
        }
    }

    /// Creates the indexes and aliases, and accounts for each. `replaces` moves aliases, and counts equal ones as imported.
    ///
    /// # Errors
    /// The target stays unavailable.
    pub(super) fn create(self, target: &Target, replaces: bool, tally: &mut Tally) -> Result<()> {
        tally.join(self.unread);
        if self.definitions.is_empty() {
            return Ok(());
        }
        let (stop, mut accepted) = (AtomicBool::new(false), Vec::new());
        let mut engine = Engine::connect(target, &stop)?;
        for ((name, fixed), value) in &self.options {
            if *value != engine.option(name)?.unwrap_or_else(|| (*fixed).into()) {
                tally.refuse(SETTINGS, &[name.as_bytes(), b" ", value].concat());
            }
        }
        for (name, args) in &self.definitions.indexes {
            let mut words: Vec<&[u8]> = vec![b"FT.CREATE", name];
            words.extend(args.iter().map(Vec::as_slice));
            let reply = engine.call(&words)?;
            let is_new = reply.is_ok() || engine.is_in_doubt;
            let refusal = match reply {
                Err(text) if !text.contains("already exists") => {
                    Some(refused("search indexes", &text))
                }
                Err(_) => {
                    // What was read before the attempt is outdated.
                    engine.exact.take_if(|_| is_new);
                    let is_same = engine.has(name, args, self.is_described)?;
                    (!is_same).then(|| match &engine.exact {
                        Some(Err(why)) if !self.is_described => format!(
                            "search indexes that the target has, and that cannot be compared ({why})"
                        ),
                        _ => DIFFERENT.to_owned(),
                    })
                }
                Ok(_) => None,
            };
            match &refusal {
                Some(reason) => tally.refuse(reason, name),
                None if is_new || replaces => tally.indexes += 1,
                None => tally.present.add(name),
            }
            accepted.extend(refusal.is_none().then_some(name));
        }
        let command: &[u8] = match replaces {
            true => b"FT.ALIASUPDATE",
            false => b"FT.ALIASADD",
        };
        for (alias, name) in &self.definitions.aliases {
            if !accepted.contains(&name) {
                tally.refuse("aliases of search indexes that were not imported", alias);
                continue;
            }
            let Err(text) = engine.call(&[command, alias, name])? else {
                tally.aliases += 1;
                continue;
            };
            match (engine.is_in_doubt, engine.resolve(alias)?) {
                (true, Some(index)) if index == *name => tally.aliases += 1,
                (false, Some(index)) if index == *name => tally.present.add(alias),
                _ => tally.refuse(&refused("aliases of search indexes", &text), alias),
            }
        }
        Ok(())
    }

    /// The names of the indexes and aliases that the target lacks, or defines in another way.
    ///
    /// # Errors
    /// The target stays unavailable.
    pub(super) fn differences(&self, target: &Target) -> Result<Vec<Vec<u8>>> {
        let (stop, mut names) = (AtomicBool::new(false), Vec::new());
        if self.definitions.is_empty() {
            return Ok(names);
        }
        let mut engine = Engine::connect(target, &stop)?;
        for (name, args) in &self.definitions.indexes {
            if !engine.has(name, args, self.is_described)? {
                names.push(name.clone());
            }
        }
        for (alias, name) in &self.definitions.aliases {
            if engine.resolve(alias)?.as_ref() != Some(name) {
                names.push(alias.clone());
            }
        }
        Ok(names)
    }
}

/// The error for an unknown command repeats the arguments, and would give each index its own line.
fn refused(what: &str, error: &str) -> String {
    match error.starts_with("ERR unknown command") {
        true => format!("{what}, because the target lacks the FT commands"),
        false => format!("{what}, refused with {error}"),
    }
}
