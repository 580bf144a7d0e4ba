//! Formats a command's spec for COMMAND INFO and COMMAND DOCS.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use engine::{Argument, ArgumentKind, Begin, Find, KeySpec, Reply, Spec};

use super::every;
use crate::session::handlers::argument::{bulk, map, statuses, word};
use crate::session::handlers::modules;

/// Name, arity, flags, first and last key and the step between them, ACL categories, tips, key
/// specifications, subcommands.
pub(super) fn info(spec: &'static Spec) -> Reply<'static> {
    let (first, last, step) = spec.key_range();
    Reply::Array(vec![
        word(spec.name),
        Reply::Integer(spec.arity.into()),
        statuses(spec.all_flags().names()),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        statuses(spec.acl_categories().names().map(with_at)),
        Reply::Set(spec.tips.iter().map(|tip| word(tip)).collect()),
        Reply::Set(spec.keys.iter().map(key_spec).collect()),
        match spec.subcommands {
            // Redis returns an empty set here, not an array.
            [] => Reply::Set(Vec::new()),
            subcommands => Reply::Array(subcommands.iter().map(info).collect()),
        },
    ])
}

/// The name of an ACL category with the `@` that rules write before it.
fn with_at(category: &'static str) -> &'static str {
    static NAMES: LazyLock<BTreeMap<&str, String>> = LazyLock::new(|| {
        every()
            .flat_map(|spec| spec.acl_categories().names())
            .map(|name| (name, format!("@{name}")))
            .collect()
    });
    &NAMES[category]
}

fn key_spec(spec: &KeySpec) -> Reply<'static> {
    let begin = match spec.begin {
        Begin::Index(index) => typed("index", vec![("index", Reply::Integer(index.into()))]),
        Begin::Keyword(keyword, from) => typed(
            "keyword",
            vec![
                ("keyword", word(keyword)),
                ("startfrom", Reply::Integer(from.into())),
            ],
        ),
        Begin::Unknown(_) => typed("unknown", Vec::new()),
    };
    let find = match spec.find {
        Find::Range { last, step, limit } => typed(
            "range",
            vec![
                ("lastkey", Reply::Integer(last.into())),
                ("keystep", Reply::Integer(step.into())),
                ("limit", Reply::Integer(limit.into())),
            ],
        ),
        Find::KeyNum {
            number,
            first,
            step,
        } => typed(
            "keynum",
            vec![
                ("keynumidx", Reply::Integer(number.into())),
                ("firstkey", Reply::Integer(first.into())),
                ("keystep", Reply::Integer(step.into())),
            ],
        ),
        Find::Unknown => typed("unknown", Vec::new()),
    };
    map(vec![
        ("flags", statuses(spec.flags.names())),
        ("begin_search", begin),
        ("find_keys", find),
    ])
}

fn typed(name: &'static str, fields: Vec<(&'static str, Reply<'static>)>) -> Reply<'static> {
    map(vec![("type", word(name)), ("spec", map(fields))])
}

/// The reply to `COMMAND DOCS`: the documentation of each command, by name.
pub(super) fn docs(specs: impl Iterator<Item = &'static Spec>) -> Reply<'static> {
    Reply::Map(specs.map(|spec| (word(spec.name), doc(spec))).collect())
}

fn doc(spec: &'static Spec) -> Reply<'static> {
    let mut fields = vec![
        ("summary", word(spec.summary)),
        ("since", word(spec.since)),
        ("group", word(spec.group)),
        ("complexity", word(spec.complexity)),
    ];
    fields.extend(modules::of_command(spec).map(|name| ("module", word(name))));
    if let Some((since, instead)) = spec.deprecated {
        fields.push(("doc_flags", statuses(["deprecated"].into_iter())));
        fields.push(("deprecated_since", word(since)));
        fields.push(("replaced_by", word(instead)));
    }
    let arguments = spec.arguments();
    if !arguments.is_empty() {
        fields.push(("arguments", all(arguments)));
    }
    if !spec.subcommands.is_empty() {
        fields.push(("subcommands", docs(spec.subcommands.iter())));
    }
    map(fields)
}

fn all(arguments: Vec<Argument>) -> Reply<'static> {
    Reply::Array(arguments.into_iter().map(argument).collect())
}

fn argument(argument: Argument) -> Reply<'static> {
    let mut fields = vec![
        ("name", bulk(argument.name)),
        ("type", word(argument.kind.name())),
    ];
    if let ArgumentKind::Key(rule) | ArgumentKind::KeyPattern(rule) = argument.kind {
        fields.push(("key_spec_index", rule.into()));
    }
    if let Some(token) = argument.token {
        fields.push(("token", word(token)));
    }
    let flags = [
        (argument.optional, "optional"),
        (argument.multiple, "multiple"),
        (argument.multiple_token, "multiple_token"),
    ];
    if flags.iter().any(|(set, _)| *set) {
        let set = flags.into_iter().filter(|(set, _)| *set);
        fields.push(("flags", statuses(set.map(|(_, flag)| flag))));
    }
    if let ArgumentKind::OneOf(parts) | ArgumentKind::Block(parts) = argument.kind {
        fields.push(("arguments", all(parts)));
    }
    map(fields)
}
