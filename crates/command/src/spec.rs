//! What is known about a command without running it: the record that dispatch, `COMMAND` and the
//! documentation share.

mod arguments;
mod facts;
mod flags;
mod keys;
mod no_op;
mod record;

use std::borrow::Cow;
use std::fmt::Write;

use crate::argument::wrong_arity;
use crate::reply::Reply;
use crate::split::Split;

pub use arguments::{Argument, ArgumentKind};
pub use facts::{
    Awaited, ByCall, Cost, Decode, Estimate, Growth, Loads, MostSteps, Reach, Returns, Role,
    Shortcut, Steps, Unpredicted,
};
pub use flags::{Categories, Flags, KeyFlags, Traits};
pub use keys::{Begin, Find, KeySpec};
pub use no_op::NoOp;
pub use record::{
    Applied, Command, CommandId, Handler, ReadContext, WriteContext, internal, lacks_subcommand,
};

/// A command or a subcommand: how Redis describes it, and every fact by which other code treats it differently from the rest.
///
/// Records are constants that end in `..Spec::EMPTY`.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The name in lower case; that of a subcommand includes its container: `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, with the name (and for a subcommand with the container's name);
    /// where negative, the least number.
    pub arity: i16,
    /// What `COMMAND INFO` lists as flags; `movablekeys` is derived by [`Spec::all_flags`].
    pub flags: Flags,
    /// Where the keys stand.
    pub keys: &'static [KeySpec],
    /// The explicit categories; [`Spec::acl_categories`] adds the derived ones.
    pub categories: Categories,
    /// The group in the documentation: `string`, `generic`, `server`, `connection`...
    pub group: &'static str,
    /// The version of Redis that first had it.
    pub since: &'static str,
    /// One line about what it does.
    pub summary: &'static str,
    /// The time that it takes.
    pub complexity: &'static str,
    /// The arguments after the name as the documentation writes them:
    /// `key value [NX | XX] [EX seconds | KEEPTTL]`.
    pub syntax: &'static str,
    /// The version since which something else is better, and what.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Hints for proxies and clients, such as `request_policy:multi_shard`.
    pub tips: &'static [&'static str],
    /// What becomes of a call whose data lies in several shards.
    pub split: Split,
    /// Facts that are either true or false.
    pub traits: Traits,
    /// The code that acts for it beside its handler.
    pub role: Role,
    /// How long it takes if it writes.
    pub cost: Cost,
    /// How much data it adds.
    pub growth: Growth,
    /// What a call may take beyond its [`Spec::growth`] and its reply.
    pub unpredicted: Unpredicted,
    /// A bound on its work, for a call that [`Spec::unpredicted`] does not send to a trial.
    pub most_steps: MostSteps,
    /// What its reply holds, as far as its other facts do not tell.
    pub returns: Returns,
    /// The most elements of its reply that stand for neither stored data nor an argument, such as the nulls of a range.
    pub padding: ByCall<usize>,
    /// An error despite which Redis replicates the call, so that it is no loss to an import.
    pub replicated_error: Option<&'static str>,
    /// How much it looks at if it reads.
    pub reach: Reach,
    /// The values that must be in memory for it.
    pub loads: Loads,
    /// For a range or a search in a sorted set: how many members it visits, unless it is refused.
    pub members: Estimate<Option<usize>>,
    /// What a script pays for it.
    pub steps: Steps,
    /// What a call does with its keys, if that depends on its options.
    pub key_flags: Option<ByCall<KeyFlags>>,
    /// What a call waits for, if the command is `blocking`.
    pub waits: ByCall<Option<Awaited>>,
    /// When a call of a write changes nothing, if that is common and cheap to tell.
    pub no_op: ByCall<Option<NoOp>>,
    /// How it runs on a large value in a transaction across shards.
    pub shortcut: Shortcut,
    /// Whether a call sets a TTL relative to the current time.
    pub has_relative_ttl: ByCall<bool>,
    /// Whether a call enters the audit log, if that does not follow from its flags and traits.
    pub is_audited: Option<ByCall<bool>>,
    /// For a command of the connection: the data command that answers this call in its place.
    pub on_data: ByCall<Option<&'static Command>>,
    /// The command that has its name in the formats before its own.
    pub replaces: Option<&'static Command>,
    /// For a transaction: decodes the commands in its last argument.
    pub queued: Option<Decode>,
    /// What a container holds; their names all start with its name and `|`.
    pub subcommands: &'static [Spec],
}

impl Spec {
    /// What a record leaves out: no flags, no keys, no categories, no subcommands.
    pub const EMPTY: Spec = Spec {
        name: "",
        arity: 0,
        flags: Flags::NONE,
        keys: &[],
        categories: Categories::NONE,
        group: "",
        since: "",
        summary: "",
        complexity: "",
        syntax: "",
        deprecated: None,
        tips: &[],
        split: Split::Never,
        traits: Traits::NONE,
        role: Role::Plain,
        cost: Cost::ByFlags,
        growth: Growth::Arguments,
        unpredicted: |_, _, _, _| 0,
        most_steps: |_, _, _, _| 0,
        returns: Returns::ByKeys,
        padding: |_| 0,
        replicated_error: None,
        reach: Reach::Limited,
        loads: Loads::Keys,
        members: |_, _, _| None,
        steps: Steps::Fixed(0),
        key_flags: None,
        waits: |_| None,
        no_op: |_| None,
        shortcut: Shortcut::None,
        has_relative_ttl: |_| false,
        is_audited: None,
        on_data: |_| None,
        replaces: None,
        queued: None,
        subcommands: &[],
    };

    /// Whether a call with that many arguments, the name among them, has as many as it needs.
    pub const fn arity_matches(&self, argc: usize) -> bool {
        if self.arity < 0 {
            argc >= self.arity.unsigned_abs() as usize
        } else {
            argc == self.arity as usize
        }
    }

    /// The subcommand of that name (without the container's), in any case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|spec| {
            let (_, short) = spec.name.split_once('|').unwrap_or(("", spec.name));
            short.as_bytes().eq_ignore_ascii_case(name)
        })
    }

    /// The record that a call falls under: that of the subcommand, or this one.
    ///
    /// # Errors
    /// Redis's own refusal when the number of arguments is wrong or a container has no such
    /// subcommand. Every call passes here before its handler sees it.
    #[inline]
    pub fn check(&'static self, args: &[&[u8]]) -> Result<&'static Spec, Reply<'static>> {
        match self.subcommands.is_empty() && self.arity_matches(args.len()) {
            true => Ok(self),
            false => self.check_all(args),
        }
    }

    #[inline(never)]
    fn check_all(&'static self, args: &[&[u8]]) -> Result<&'static Spec, Reply<'static>> {
        let mut spec = self;
        if !self.subcommands.is_empty()
            && let Some(&name) = args.get(1)
        {
            spec = self.subcommand(name).ok_or_else(|| {
                Reply::error(format_args!(
                    "ERR unknown subcommand '{}'. Try {} HELP.",
                    lossy(name, 128),
                    lossy(args[0], usize::MAX).to_ascii_uppercase(),
                ))
            })?;
        }
        if spec.arity_matches(args.len()) {
            Ok(spec)
        } else {
            Err(spec.arity_error())
        }
    }

    /// The refusal of a call with the wrong number of arguments.
    pub fn arity_error(&self) -> Reply<'static> {
        wrong_arity(self.name)
    }

    /// The indices of the keys among the arguments of a call that [`Spec::check`] accepted, in the
    /// order of [`Spec::keys`]. A malformed number of keys counts as none.
    #[inline]
    pub fn key_positions<'a>(&self, args: &'a [&'a [u8]]) -> impl Iterator<Item = usize> + use<'a> {
        let keys = self.called(args).map_or(self.keys, |spec| spec.keys);
        keys::Positions::new(keys, args)
    }

    /// The places of the keys of a call, each with what the call does with it. This must be the record that it falls under.
    pub fn keys_of<'a>(
        &'static self,
        call: &'a [&'a [u8]],
    ) -> impl Iterator<Item = (usize, KeyFlags)> + 'a {
        self.keys.iter().flat_map(move |rule| {
            let flags = self.key_flags.map_or(rule.flags, |of| of(call));
            rule.positions(call).map(move |place| (place, flags))
        })
    }

    /// The record of the subcommand that a call names.
    #[inline]
    pub fn called(&self, args: &[&[u8]]) -> Option<&'static Spec> {
        match self.subcommands {
            [] => None,
            _ => self.subcommand(args.get(1)?),
        }
    }

    /// Whether it has that trait.
    #[inline]
    pub const fn has(&self, one: Traits) -> bool {
        self.traits.contains(one)
    }

    /// Where the first key stands if a call has one, as far as that does not hang on its arguments: enough for a hint, and
    /// cheaper than [`Spec::key_positions`].
    #[inline]
    pub fn likely_key(&self) -> Option<usize> {
        self.keys.first()?.first()
    }

    /// Whether an argument gives the number of its last keys.
    pub fn counts_keys(&self) -> bool {
        matches!(self.keys, [.., last] if matches!(last.find, Find::KeyNum { .. }))
    }

    /// Those of the keys to which the call may give something.
    pub fn given_positions<'a>(
        &self,
        args: &'a [&'a [u8]],
    ) -> impl Iterator<Item = usize> + use<'a> {
        let gives = |spec: &&KeySpec| {
            spec.flags.contains(KeyFlags::INSERT) || spec.flags.contains(KeyFlags::UPDATE)
        };
        self.keys
            .iter()
            .filter(gives)
            .flat_map(|spec| spec.positions(args))
    }

    /// The arguments as a tree, read from [`Spec::syntax`].
    pub fn arguments(&self) -> Vec<Argument> {
        arguments::parse(self.syntax, self.keys.len())
    }

    /// First key, last key and step as `COMMAND INFO` prints them; zeros when there are no keys at
    /// fixed places.
    pub fn key_range(&self) -> (i32, i32, i32) {
        keys::legacy_range(self.keys)
    }

    /// The flags, with `movablekeys` where the places of the keys depend on the arguments.
    pub fn all_flags(&self) -> Flags {
        let movable = self.keys.iter().any(KeySpec::is_movable);
        if movable {
            self.flags.with(Flags::MOVABLEKEYS)
        } else {
            self.flags
        }
    }

    /// The ACL categories, with those that follow from the flags.
    pub const fn acl_categories(&self) -> Categories {
        let mut all = self.categories;
        // Without exception, because `-@write` must deny every change.
        if self.flags.contains(Flags::WRITE) {
            all = all.with(Categories::WRITE);
        }
        // As in Redis, only some commands of the query engine are in `read`, and those say so.
        if self.flags.contains(Flags::READONLY)
            && !all.contains(Categories::SEARCH)
            && !all.contains(Categories::SCRIPTING)
        {
            all = all.with(Categories::READ);
        }
        if self.flags.contains(Flags::ADMIN) {
            all = all.with(Categories::ADMIN).with(Categories::DANGEROUS);
        }
        if self.flags.contains(Flags::PUBSUB) {
            all = all.with(Categories::PUBSUB);
        }
        if self.flags.contains(Flags::BLOCKING) {
            all = all.with(Categories::BLOCKING);
        }
        // Redis derives neither `fast` nor `slow` for the commands of modules.
        if self.flags.contains(Flags::MODULE) {
            return all;
        }
        all.with(if self.flags.contains(Flags::FAST) {
            Categories::FAST
        } else {
            Categories::SLOW
        })
    }
}

/// The refusal of a call whose name no command has, as Redis words it.
pub fn unknown_command(args: &[&[u8]]) -> Reply<'static> {
    let (name, rest) = args
        .split_first()
        .map_or((&b""[..], args), |(name, rest)| (*name, rest));
    let mut text = format!(
        "ERR unknown command '{}', with args beginning with: ",
        lossy(name, 128)
    );
    let mut shown = 0;
    for arg in rest {
        if shown >= 128 {
            break;
        }
        let arg = lossy(arg, 128 - shown);
        shown += arg.len() + 3;
        write!(text, "'{arg}' ").expect("writing to a String does not fail");
    }
    Reply::error(text)
}

/// At most `limit` bytes, up to the first NUL: what `%.*s` prints in Redis.
pub fn lossy(bytes: &[u8], limit: usize) -> Cow<'_, str> {
    let bytes = &bytes[..bytes.len().min(limit)];
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end])
}

/// Whether the command runs a script or a function.
#[inline]
pub fn runs_script(spec: &Spec) -> bool {
    spec.categories.contains(Categories::SCRIPTING) && spec.subcommands.is_empty()
}

/// Whether the command reads or writes all keys of a database. SCRIPT and FUNCTION go to all shards too, but use no key.
#[inline]
pub fn spans_keyspace(spec: &Spec) -> bool {
    matches!(spec.split, Split::Everywhere(_) | Split::ByCursor) && spec.subcommands.is_empty()
}
