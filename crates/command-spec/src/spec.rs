//! The static description of a command, shared by dispatch, `COMMAND` and the documentation.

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
    /// The number of arguments, including the name (and for a subcommand the container's name). A negative arity is a minimum.
    pub arity: i16,
    /// The flags that `COMMAND INFO` lists, except `movablekeys`, which [`Spec::all_flags`] derives.
    pub flags: Flags,
    /// The rules that locate the keys among the arguments.
    pub keys: &'static [KeySpec],
    /// The explicit categories; [`Spec::acl_categories`] adds the derived ones.
    pub categories: Categories,
    /// The group in the documentation: `string`, `generic`, `server`, `connection`...
    pub group: &'static str,
    /// The version of Redis that first had it.
    pub since: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// The time complexity, for the documentation.
    pub complexity: &'static str,
    /// The arguments after the name as the documentation writes them:
    /// `key value [NX | XX] [EX seconds | KEEPTTL]`.
    pub syntax: &'static str,
    /// The version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Hints for proxies and clients, such as `request_policy:multi_shard`.
    pub tips: &'static [&'static str],
    /// How a call is handled when its data is in several shards.
    pub split: Split,
    /// Internal boolean properties.
    pub traits: Traits,
    /// Selects special handling outside the handler.
    pub role: Role,
    /// The running time of a write.
    pub cost: Cost,
    /// The amount of data that a write adds.
    pub growth: Growth,
    /// The memory that a call may use beyond its [`Spec::growth`] and its reply.
    pub unpredicted: Unpredicted,
    /// The most steps that a call may charge against `request-max-steps`. If the commands of a cross-shard transaction could exceed that
    /// limit, the shard runs them and rolls them back before it votes, as it does if their [`Spec::unpredicted`] memory is large.
    pub most_steps: MostSteps,
    /// The content of the reply, where the other fields do not imply it.
    pub returns: Returns,
    /// The maximum number of reply elements that are neither stored data nor arguments, such as the nulls of a range.
    pub padding: ByCall<usize>,
    /// An error that the call may return although Redis still replicates it. An import does not count this error as a failure.
    pub replicated_error: Option<&'static str>,
    /// The amount of data that a read visits.
    pub reach: Reach,
    /// The values that must be in memory before the command runs.
    pub loads: Loads,
    /// For a range or a search in a sorted set: the number of members visited; `None` if the call is refused.
    pub members: Estimate<Option<usize>>,
    /// The steps that a script is charged for a call.
    pub steps: Steps,
    /// The access flags of a call's keys, if they depend on its options.
    pub key_flags: Option<ByCall<KeyFlags>>,
    /// For a `blocking` command, the condition that a call waits for.
    pub waits: ByCall<Option<Awaited>>,
    /// The condition under which a write changes nothing, if that is common and cheap to check.
    pub no_op: ByCall<Option<NoOp>>,
    /// The position of an argument, if the call does the same as `DEL` of its key while that holds an equal string, or is absent.
    pub removes_if_equal: ByCall<Option<usize>>,
    /// How a cross-shard transaction runs the command on a large value without copying the value.
    pub shortcut: Shortcut,
    /// Whether a call sets a TTL relative to the current time.
    pub has_relative_ttl: ByCall<bool>,
    /// Whether a call enters the audit log, if that does not follow from its flags and traits.
    pub is_audited: Option<ByCall<bool>>,
    /// For a connection command: the data command that handles this call instead.
    pub on_data: ByCall<Option<&'static Command>>,
    /// The command that had this name in earlier formats.
    pub replaces: Option<&'static Command>,
    /// For a transaction: decodes the commands in its last argument.
    pub queued: Option<Decode>,
    /// The subcommands of a container. Their names start with the container's name and `|`.
    pub subcommands: &'static [Spec],
}

impl Spec {
    /// The defaults for the fields that a record omits: no flags, keys, categories or subcommands.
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
        removes_if_equal: |_| None,
        shortcut: Shortcut::None,
        has_relative_ttl: |_| false,
        is_audited: None,
        on_data: |_| None,
        replaces: None,
        queued: None,
        subcommands: &[],
    };

    /// Whether `argc` arguments, including the name, satisfy the arity.
    pub const fn arity_matches(&self, argc: usize) -> bool {
        if self.arity < 0 {
            argc >= self.arity.unsigned_abs() as usize
        } else {
            argc == self.arity as usize
        }
    }

    /// Looks up a subcommand by its short name, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|spec| {
            let (_, short) = spec.name.split_once('|').unwrap_or(("", spec.name));
            short.as_bytes().eq_ignore_ascii_case(name)
        })
    }

    /// Validates a call and returns its record: the subcommand's, or this one. Every call is checked before its handler runs.
    ///
    /// # Errors
    /// Redis's error for a wrong number of arguments or an unknown subcommand.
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

    /// The positions of a call's keys, each with its access flags. `self` must be the record that [`Spec::check`] returned.
    pub fn keys_of<'a>(
        &'static self,
        call: &'a [&'a [u8]],
    ) -> impl Iterator<Item = (usize, KeyFlags)> + 'a {
        self.keys.iter().flat_map(move |rule| {
            let flags = self.key_flags.map_or(rule.flags, |of| of(call));
            rule.positions(call).map(move |position| (position, flags))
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

    /// Whether the command has the trait `one`.
    #[inline]
    pub const fn has(&self, one: Traits) -> bool {
        self.traits.contains(one)
    }

    /// The position of the first key, if it does not depend on the arguments. This is only a hint, and cheaper than
    /// [`Spec::key_positions`].
    #[inline]
    pub fn likely_key(&self) -> Option<usize> {
        self.keys.first()?.first()
    }

    /// Whether the command's last group of keys is preceded by a count, like `numkeys` in `ZUNIONSTORE`.
    pub fn counts_keys(&self) -> bool {
        matches!(self.keys, [.., last] if matches!(last.find, Find::KeyNum { .. }))
    }

    /// The positions of the keys that the call may insert into or update.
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

    /// First key, last key and step as `COMMAND INFO` prints them; zeros when no key has a fixed position.
    pub fn key_range(&self) -> (i32, i32, i32) {
        keys::legacy_range(self.keys)
    }

    /// The flags, with `movablekeys` if the key positions depend on the arguments.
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
        // Every `write` command is in this category, with no exception like those for reads below, because `-@write` must deny every
        // change.
        if self.flags.contains(Flags::WRITE) {
            all = all.with(Categories::WRITE);
        }
        // As in Redis, only some search commands are in `read`, and they list it explicitly.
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

/// Redis's error for an unknown command name.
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
