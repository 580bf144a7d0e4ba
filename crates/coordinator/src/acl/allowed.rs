//! The commands that a selector allows.
//!
//! They follow from a list of rules, each of which turns commands on or off: `+@all -@dangerous +config|get`. A rule
//! replaces earlier ones for the same command or category, as in Redis 8.8; `+@all` and `-@all` replace all.

use std::collections::BTreeMap;

use commands::permission::{AllowedCommands, Exception};
use commands::{Categories, Spec};

use super::user::UserError;

/// All commands, each followed by its subcommands; a command is known by its place here.
#[derive(Debug)]
pub struct Catalog {
    specs: Vec<&'static Spec>,
    by_name: BTreeMap<&'static str, usize>,
}

/// A process has one catalog, so comparing addresses is enough.
impl PartialEq for Catalog {
    fn eq(&self, other: &Catalog) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Catalog {}

impl Catalog {
    /// The data commands, and those that the front end runs itself.
    pub fn new(local: impl Iterator<Item = &'static Spec>) -> Catalog {
        let of_data = commands::COMMANDS.iter().map(|command| &command.spec);
        let specs: Vec<&'static Spec> = of_data
            .chain(local)
            .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
            .collect();
        let places = specs.iter().enumerate();
        Catalog {
            by_name: places.map(|(place, spec)| (spec.name, place)).collect(),
            specs,
        }
    }

    /// The command of that name, in any case; that of a subcommand is `config|get`.
    pub fn by_name(&self, name: &[u8]) -> Option<&'static Spec> {
        self.place_of(name).map(|place| self.specs[place])
    }

    fn place_of(&self, name: &[u8]) -> Option<usize> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.by_name.get(&*name).copied()
    }

    /// The names of the commands and subcommands of a category.
    pub fn in_category(&self, category: Categories) -> impl Iterator<Item = &'static str> {
        self.specs
            .iter()
            .filter(move |spec| spec.acl_categories().contains(category))
            .map(|spec| spec.name)
    }
}

/// A set of commands, by their places.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Places(Vec<u64>);

impl Places {
    fn of(catalog: &Catalog, member: impl Fn(usize, &Spec) -> bool) -> Places {
        let mut places = Places(vec![0; catalog.specs.len().div_ceil(64)]);
        for (place, spec) in catalog.specs.iter().enumerate() {
            if member(place, spec) {
                places.set(place, true);
            }
        }
        places
    }

    fn set(&mut self, place: usize, there: bool) {
        let bit = 1 << (place % 64);
        match there {
            true => self.0[place / 64] |= bit,
            false => self.0[place / 64] &= !bit,
        }
    }

    fn has(&self, place: usize) -> bool {
        self.0[place / 64] & 1 << (place % 64) != 0
    }
}

/// A rule: it allows or forbids a command with its subcommands, or all commands of a category.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    allow: bool,
    /// What stands after the sign.
    name: String,
    /// What it decides.
    decides: Places,
    /// Only with that first argument: `+select|0`.
    first_arg: Option<Vec<u8>>,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Allowed {
    pub(super) catalog: &'static Catalog,
    /// What holds before any rule: `+@all` or `-@all`.
    all: bool,
    rules: Vec<Rule>,
    /// What follows from them.
    commands: Places,
    first_args: Vec<(usize, Vec<u8>)>,
}

impl Allowed {
    /// All commands or none.
    pub(super) fn all(all: bool, catalog: &'static Catalog) -> Allowed {
        Allowed {
            catalog,
            all,
            rules: Vec::new(),
            commands: Places::of(catalog, |_, _| all),
            first_args: Vec::new(),
        }
    }

    /// Whether every command is allowed, and will be.
    pub(super) fn is_all(&self) -> bool {
        self.all && self.rules.iter().all(|rule| rule.allow)
    }

    /// Whether the command would be allowed without the rules for `@admin` and `@dangerous`.
    pub(super) fn allows_if_harmless(&self, spec: &Spec) -> bool {
        self.catalog.by_name.get(spec.name).is_some_and(|place| {
            let counts = |rule: &&Rule| {
                rule.decides.has(*place) && !["@admin", "@dangerous"].contains(&&*rule.name)
            };
            self.rules
                .iter()
                .rfind(counts)
                .map_or(self.all, |rule| rule.allow)
        })
    }

    /// Applies a rule: `+get`, `-config|set`, `+@string`.
    pub(super) fn apply(&mut self, allow: bool, name: &str) -> Result<(), UserError> {
        if let Some(category) = name.strip_prefix('@') {
            if category.eq_ignore_ascii_case("all") {
                *self = Allowed::all(allow, self.catalog);
                return Ok(());
            }
            let category =
                Categories::by_name(category.as_bytes()).ok_or(UserError::UnknownCommand)?;
            let decides = Places::of(self.catalog, |_, spec| {
                spec.acl_categories().contains(category)
            });
            self.add(allow, name, decides, None);
            return Ok(());
        }
        if let Some(place) = self.catalog.place_of(name.as_bytes()) {
            let last = place + self.catalog.specs[place].subcommands.len();
            let decides = Places::of(self.catalog, |other, _| (place..=last).contains(&other));
            self.add(allow, name, decides, None);
            return Ok(());
        }
        let (command, first_arg) = name.rsplit_once('|').ok_or(UserError::UnknownCommand)?;
        let place = self
            .catalog
            .place_of(command.as_bytes())
            .ok_or(UserError::UnknownCommand)?;
        let spec = self.catalog.specs[place];
        if !allow || !spec.subcommands.is_empty() {
            return Err(UserError::UnknownCommand);
        }
        if spec.name.contains('|') {
            return Err(UserError::ArgumentOfSubcommand);
        }
        if first_arg.is_empty() {
            return Err(UserError::Syntax);
        }
        let decides = Places::of(self.catalog, |other, _| other == place);
        let first_arg = first_arg.to_ascii_lowercase().into_bytes();
        self.add(allow, name, decides, Some(first_arg));
        Ok(())
    }

    fn add(&mut self, allow: bool, name: &str, decides: Places, first_arg: Option<Vec<u8>>) {
        let rule = Rule {
            allow,
            name: name.to_ascii_lowercase(),
            decides,
            first_arg,
        };
        // Other rules stay even if they change nothing: tools compare the rules that they set with those listed.
        let is_replaced = |name: &str| {
            let rest = name.strip_prefix(&rule.name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|earlier| !is_replaced(&earlier.name));
        self.rules.push(rule);
        self.derive();
    }

    /// Makes anew what follows from the rules.
    fn derive(&mut self) {
        self.commands = Places::of(self.catalog, |_, _| self.all);
        self.first_args.clear();
        for rule in &self.rules {
            for place in (0..self.catalog.specs.len()).filter(|place| rule.decides.has(*place)) {
                match &rule.first_arg {
                    None => {
                        self.commands.set(place, rule.allow);
                        self.first_args.retain(|(of, _)| *of != place);
                    }
                    Some(_) if self.commands.has(place) => {}
                    Some(first_arg) => self.first_args.push((place, first_arg.clone())),
                }
            }
        }
    }

    /// The commands themselves, without the rules.
    pub(super) fn commands(&self) -> AllowedCommands {
        let mut exceptions: Vec<Exception> = Vec::new();
        let mut place = 0;
        while let Some(spec) = self.catalog.specs.get(place) {
            let itself = self.commands.has(place);
            let subcommands = place + 1..=place + spec.subcommands.len();
            let differ = subcommands
                .clone()
                .filter(|place| self.commands.has(*place) != itself)
                .filter_map(|place| self.catalog.specs[place].name.split_once('|'))
                .map(|(_, name)| name.as_bytes().to_vec());
            let first_args = self.first_args.iter().filter(|(of, _)| *of == place);
            let but_with: Vec<Vec<u8>> = differ
                .chain(first_args.map(|(_, arg)| arg.clone()))
                .collect();
            if itself != self.all || !but_with.is_empty() {
                exceptions.push(Exception {
                    name: spec.name.into(),
                    itself: itself != self.all,
                    but_with,
                });
            }
            place = subcommands.end() + 1;
        }
        exceptions.sort_by(|one, other| one.name.cmp(&other.name));
        AllowedCommands {
            all: self.all,
            exceptions,
        }
    }

    /// The rules.
    pub(super) fn describe(&self) -> String {
        let mut text = if self.all { "+@all" } else { "-@all" }.to_owned();
        for rule in &self.rules {
            text.push_str(if rule.allow { " +" } else { " -" });
            text.push_str(&rule.name);
        }
        text
    }
}
