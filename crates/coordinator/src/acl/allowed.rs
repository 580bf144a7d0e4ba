//! The commands that a selector allows.
//!
//! The set follows from a list of rules, which turn commands on or off: `+@all -@dangerous +config|get`. A rule
//! replaces earlier ones for the same command or category, as in Redis 8.8; `+@all` and `-@all` replace all.

use std::collections::BTreeMap;

use engine::permission::{AllowedCommands, Exception};
use engine::{Categories, Spec};

use super::user::UserError;

/// All commands, each followed by its subcommands. A command is identified by its index in this list.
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
        let of_data = engine::COMMANDS.iter().map(|command| &command.spec);
        let specs: Vec<&'static Spec> = of_data
            .chain(local)
            .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
            .collect();
        let indexes = specs.iter().enumerate();
        Catalog {
            by_name: indexes.map(|(index, spec)| (spec.name, index)).collect(),
            specs,
        }
    }

    /// Looks up a command, ignoring case. A subcommand is named like `config|get`.
    pub fn by_name(&self, name: &[u8]) -> Option<&'static Spec> {
        self.index_of(name).map(|index| self.specs[index])
    }

    fn index_of(&self, name: &[u8]) -> Option<usize> {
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

/// A bit set of commands, by their indexes in the [`Catalog`].
#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandSet(Vec<u64>);

impl CommandSet {
    fn of(catalog: &Catalog, member: impl Fn(usize, &Spec) -> bool) -> CommandSet {
        let mut indexes = CommandSet(vec![0; catalog.specs.len().div_ceil(64)]);
        for (index, spec) in catalog.specs.iter().enumerate() {
            if member(index, spec) {
                indexes.set(index, true);
            }
        }
        indexes
    }

    fn set(&mut self, index: usize, is_member: bool) {
        let bit = 1 << (index % 64);
        match is_member {
            true => self.0[index / 64] |= bit,
            false => self.0[index / 64] &= !bit,
        }
    }

    fn has(&self, index: usize) -> bool {
        self.0[index / 64] & 1 << (index % 64) != 0
    }
}

/// A rule: it allows or forbids a command with its subcommands, or all commands of a category.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    allow: bool,
    /// The text after the `+` or `-`.
    name: String,
    /// The commands that the rule applies to.
    commands: CommandSet,
    /// Restricts the rule to calls with this first argument, as in `+select|0`.
    first_arg: Option<Vec<u8>>,
}

/// A selector's command rules, and the set of commands derived from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Allowed {
    pub(super) catalog: &'static Catalog,
    /// The default before any rule: `+@all` or `-@all`.
    all: bool,
    rules: Vec<Rule>,
    /// The allowed commands, derived from the rules.
    commands: CommandSet,
    first_args: Vec<(usize, Vec<u8>)>,
}

impl Allowed {
    /// All commands or none.
    pub(super) fn all(all: bool, catalog: &'static Catalog) -> Allowed {
        Allowed {
            catalog,
            all,
            rules: Vec::new(),
            commands: CommandSet::of(catalog, |_, _| all),
            first_args: Vec::new(),
        }
    }

    /// Whether every command is allowed, including those of future versions.
    pub(super) fn is_all(&self) -> bool {
        self.all && self.rules.iter().all(|rule| rule.allow)
    }

    /// Whether the command would be allowed without the rules for `@admin` and `@dangerous`.
    pub(super) fn allows_if_harmless(&self, spec: &Spec) -> bool {
        self.catalog.by_name.get(spec.name).is_some_and(|index| {
            let counts = |rule: &&Rule| {
                rule.commands.has(*index) && !["@admin", "@dangerous"].contains(&&*rule.name)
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
            let commands = CommandSet::of(self.catalog, |_, spec| {
                spec.acl_categories().contains(category)
            });
            self.add(allow, name, commands, None);
            return Ok(());
        }
        if let Some(index) = self.catalog.index_of(name.as_bytes()) {
            let last = index + self.catalog.specs[index].subcommands.len();
            let commands = CommandSet::of(self.catalog, |other, _| (index..=last).contains(&other));
            self.add(allow, name, commands, None);
            return Ok(());
        }
        let (command, first_arg) = name.rsplit_once('|').ok_or(UserError::UnknownCommand)?;
        let index = self
            .catalog
            .index_of(command.as_bytes())
            .ok_or(UserError::UnknownCommand)?;
        let spec = self.catalog.specs[index];
        if !allow || !spec.subcommands.is_empty() {
            return Err(UserError::UnknownCommand);
        }
        if spec.name.contains('|') {
            return Err(UserError::ArgumentOfSubcommand);
        }
        if first_arg.is_empty() {
            return Err(UserError::Syntax);
        }
        let commands = CommandSet::of(self.catalog, |other, _| other == index);
        let first_arg = first_arg.to_ascii_lowercase().into_bytes();
        self.add(allow, name, commands, Some(first_arg));
        Ok(())
    }

    fn add(&mut self, allow: bool, name: &str, commands: CommandSet, first_arg: Option<Vec<u8>>) {
        let rule = Rule {
            allow,
            name: name.to_ascii_lowercase(),
            commands,
            first_arg,
        };
        // Drop only earlier rules for the same name or its subcommands. Others stay even if they have no effect, because tools compare the
        // rules that they set with those that `ACL LIST` shows.
        let is_replaced = |name: &str| {
            let rest = name.strip_prefix(&rule.name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|earlier| !is_replaced(&earlier.name));
        self.rules.push(rule);
        self.derive();
    }

    /// Recomputes the allowed commands from the rules.
    fn derive(&mut self) {
        self.commands = CommandSet::of(self.catalog, |_, _| self.all);
        self.first_args.clear();
        for rule in &self.rules {
            for index in (0..self.catalog.specs.len()).filter(|index| rule.commands.has(*index)) {
                match &rule.first_arg {
                    None => {
                        self.commands.set(index, rule.allow);
                        self.first_args.retain(|(of, _)| *of != index);
                    }
                    Some(_) if self.commands.has(index) => {}
                    Some(first_arg) => self.first_args.push((index, first_arg.clone())),
                }
            }
        }
    }

    /// The allowed commands, in the form that permission checks use.
    pub(super) fn commands(&self) -> AllowedCommands {
        let mut exceptions: Vec<Exception> = Vec::new();
        let mut index = 0;
        while let Some(spec) = self.catalog.specs.get(index) {
            let itself = self.commands.has(index);
            let subcommands = index + 1..=index + spec.subcommands.len();
            let differ = subcommands
                .clone()
                .filter(|index| self.commands.has(*index) != itself)
                .filter_map(|index| self.catalog.specs[index].name.split_once('|'))
                .map(|(_, name)| name.as_bytes().to_vec());
            let first_args = self.first_args.iter().filter(|(of, _)| *of == index);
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
            index = subcommands.end() + 1;
        }
        exceptions.sort_by(|one, other| one.name.cmp(&other.name));
        AllowedCommands {
            all: self.all,
            exceptions,
        }
    }

    /// The rules as `ACL LIST` shows them.
    pub(super) fn describe(&self) -> String {
        let mut text = if self.all { "+@all" } else { "-@all" }.to_owned();
        for rule in &self.rules {
            text.push_str(if rule.allow { " +" } else { " -" });
            text.push_str(&rule.name);
        }
        text
    }
}
