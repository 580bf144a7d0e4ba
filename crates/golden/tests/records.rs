//! What the records of the commands tell against what a real Redis tells of its own.

use std::collections::BTreeSet;

use engine::{Argument, ArgumentKind, Begin, COMMANDS, Categories, Find, Flags, KeySpec, Spec};
use golden::Value;
use golden::socket::Client;

use crate::redis::Redis;

fn bulk(text: &str) -> Value {
    Value::bulk(text)
}

fn status(text: &str) -> Value {
    Value::Simple(text.to_owned())
}

fn number(number: impl Into<i64>) -> Value {
    Value::Integer(number.into())
}

/// `COMMAND INFO` of one command, in RESP3.
fn info(spec: &Spec) -> Value {
    let (first, last, step) = spec.key_range();
    let categories = spec
        .acl_categories()
        .names()
        .map(|name| status(&format!("@{name}")));
    Value::Array(vec![
        bulk(spec.name),
        number(spec.arity),
        Value::Set(spec.all_flags().names().map(status).collect()),
        number(first),
        number(last),
        number(step),
        Value::Set(categories.collect()),
        Value::Set(spec.tips.iter().map(|tip| bulk(tip)).collect()),
        Value::Set(spec.keys.iter().map(key_spec).collect()),
        // Redis has a set where there are none and an array else.
        match spec.subcommands {
            [] => Value::Set(Vec::new()),
            subcommands => Value::Array(subcommands.iter().map(info).collect()),
        },
    ])
}

fn key_spec(keys: &KeySpec) -> Value {
    let (begin, begin_spec) = match keys.begin {
        Begin::Index(index) => ("index", vec![(bulk("index"), number(index))]),
        Begin::Keyword(word, from) => (
            "keyword",
            vec![
                (bulk("keyword"), bulk(word)),
                (bulk("startfrom"), number(from)),
            ],
        ),
        Begin::Unknown(_) => ("unknown", Vec::new()),
    };
    let (find, find_spec) = match keys.find {
        Find::Range { last, step, limit } => (
            "range",
            vec![
                (bulk("lastkey"), number(last)),
                (bulk("keystep"), number(step)),
                (bulk("limit"), number(limit)),
            ],
        ),
        Find::KeyNum {
            number: at,
            first,
            step,
        } => (
            "keynum",
            vec![
                (bulk("keynumidx"), number(at)),
                (bulk("firstkey"), number(first)),
                (bulk("keystep"), number(step)),
            ],
        ),
        Find::Unknown => ("unknown", Vec::new()),
    };
    let part = |kind: &str, spec| {
        Value::Map(vec![
            (bulk("type"), bulk(kind)),
            (bulk("spec"), Value::Map(spec)),
        ])
    };
    Value::Map(vec![
        (
            bulk("flags"),
            Value::Set(keys.flags.names().map(status).collect()),
        ),
        (bulk("begin_search"), part(begin, begin_spec)),
        (bulk("find_keys"), part(find, find_spec)),
    ])
}

/// The same without the notes on keys, which our records have not, and with subcommands by name.
fn without_notes(value: Value) -> Value {
    match value {
        Value::Set(values) => Value::Set(values.into_iter().map(without_notes).collect()),
        Value::Array(values) => {
            let mut values: Vec<Value> = values.into_iter().map(without_notes).collect();
            if values.iter().all(|value| matches!(value, Value::Array(_))) {
                values.sort_by_key(ToString::to_string);
            }
            Value::Array(values)
        }
        Value::Map(pairs) => Value::Map(
            pairs
                .into_iter()
                .filter(|(key, _)| *key != bulk("notes"))
                .map(|(key, value)| (key, without_notes(value)))
                .collect(),
        ),
        other => other,
    }
}

/// Connections to Redis 8.8 and Valkey 9.1, in RESP3.
fn references() -> Option<[(Redis, Client); 2]> {
    let servers = [Redis::start_8()?, Redis::start_valkey()?];
    Some(servers.map(|server| {
        let mut client = Client::connect(server.address).unwrap();
        client.hello(3).unwrap();
        (server, client)
    }))
}

#[test]
fn command_info_is_that_of_redis() {
    let Some(mut references) = references() else {
        return;
    };
    let mut failures = String::new();
    for command in COMMANDS.iter().filter(|it| !is_of_module(&it.spec)) {
        let name = command.spec.name;
        let replies = references
            .iter_mut()
            .map(|(_, client)| client.call(&["COMMAND", "INFO", name]).unwrap());
        let theirs = replies
            .map(without_notes)
            .find(|reply| *reply != Value::Array(vec![Value::Null]));
        let theirs = theirs
            .unwrap_or_else(|| panic!("no reference has {name}"))
            .to_string();
        let mut ours = without_notes(Value::Array(vec![info(&command.spec)])).to_string();
        // KILL has the option FORCE here, so its arity is "at least 2".
        if let Some(kill) = ours.find(&format!("\"{name}|kill\"")) {
            let rest = ours.split_off(kill);
            ours += &rest.replacen("(integer) -2", "(integer) 2", 1);
        }
        if let Some((ours, theirs)) = ours
            .lines()
            .zip(theirs.lines())
            .find(|(ours, theirs)| ours != theirs)
        {
            failures += &format!("{name}: `{}`, Redis has `{}`\n", ours.trim(), theirs.trim());
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

fn get<'a>(map: &'a Value, field: &str) -> Option<&'a Value> {
    let Value::Map(pairs) = map else {
        panic!("{field} of {map}")
    };
    pairs
        .iter()
        .find(|(key, _)| *key == bulk(field))
        .map(|(_, value)| value)
}

fn text(map: &Value, field: &str) -> Option<String> {
    get(map, field).map(|value| match value {
        Value::Bulk(bytes) => String::from_utf8(bytes.clone()).unwrap(),
        other => panic!("{field} is {other}"),
    })
}

/// Kinds, tokens and flags of arguments. Names may differ, and so may kinds of numbers.
fn outline(arguments: &Value) -> String {
    let Value::Array(arguments) = arguments else {
        panic!("{arguments}")
    };
    let each = arguments.iter().map(|argument| {
        let kind = text(argument, "type").unwrap();
        let token = text(argument, "token").unwrap_or_default();
        let flags = match get(argument, "flags") {
            Some(Value::Set(flags) | Value::Array(flags)) => {
                flags.iter().map(ToString::to_string).collect()
            }
            _ => Vec::new(),
        };
        let rule = get(argument, "key_spec_index")
            .map(ToString::to_string)
            .unwrap_or_default();
        let inner = get(argument, "arguments").map(outline).unwrap_or_default();
        let kind = if kind == "double" {
            "integer".to_owned()
        } else {
            kind
        };
        format!("({kind} {token} {} {rule} {inner})", flags.join(","))
    });
    each.collect()
}

fn our_outline(arguments: &[Argument]) -> String {
    let each = arguments.iter().map(|argument| {
        let mut flags = Vec::new();
        flags.extend(argument.optional.then_some("optional"));
        flags.extend(argument.multiple.then_some("multiple"));
        flags.extend(argument.multiple_token.then_some("multiple_token"));
        let (rule, inner) = match &argument.kind {
            ArgumentKind::Key(rule) | ArgumentKind::KeyPattern(rule) => {
                (format!("(integer) {rule}"), String::new())
            }
            ArgumentKind::OneOf(inner) | ArgumentKind::Block(inner) => {
                (String::new(), our_outline(inner))
            }
            _ => (String::new(), String::new()),
        };
        let (kind, token) = (argument.kind.name(), argument.token.unwrap_or_default());
        format!("({kind} {token} {} {rule} {inner})", flags.join(","))
    });
    each.collect()
}

/// Commands with the same tokens in another outline: they combine the options of both servers, nest them differently,
/// or take a digest, which Redis calls an integer.
const OTHER_OUTLINE: &[&str] = &[
    "delex",
    "geosearch",
    "geosearchstore",
    "hsetex",
    "set",
    "xinfo|stream",
];

fn tokens(outline: &str) -> BTreeSet<&str> {
    let words = outline.split([' ', '(', ')']);
    words
        .filter(|word| word.starts_with(|first: char| first.is_ascii_uppercase()))
        .collect()
}

#[test]
fn command_docs_are_those_of_redis() {
    let Some(mut references) = references() else {
        return;
    };
    let mut failures = String::new();
    let specs = COMMANDS
        .iter()
        .filter(|it| !is_of_module(&it.spec))
        .flat_map(|command| [&command.spec].into_iter().chain(command.spec.subcommands));
    for spec in specs {
        let name = spec.name;
        let all = references.iter_mut().filter_map(|(_, client)| {
            get(&client.call(&["COMMAND", "DOCS", name]).unwrap(), name).cloned()
        });
        let all: Vec<Value> = all.collect();
        let docs = &all[0];
        assert_eq!(text(docs, "since").as_deref(), Some(spec.since), "{name}");
        assert_eq!(text(docs, "group").as_deref(), Some(spec.group), "{name}");
        let deprecated = text(docs, "deprecated_since").zip(text(docs, "replaced_by"));
        let ours = spec
            .deprecated
            .map(|(since, by)| (since.to_owned(), by.to_owned()));
        assert_eq!(ours, deprecated, "{name}");
        let outline_of = |docs| {
            let theirs = get(docs, "arguments").map(outline).unwrap_or_default();
            // To Redis, the height of a box is an argument that BYBOX has nothing to do with.
            theirs.replace(
                "(integer BYBOX   )(integer    )",
                "(block BYBOX   (integer    )(integer    ))",
            )
        };
        // Valkey's outline counts where it has more options.
        let (ours, theirs) = (
            our_outline(&spec.arguments()),
            all.iter().map(outline_of).collect::<Vec<_>>(),
        );
        let ours = match name {
            "script|kill" | "function|kill" => ours.replace("(pure-token FORCE optional  )", ""),
            _ => ours,
        };
        let has_all_tokens = tokens(&ours) == tokens(&theirs.concat());
        if !(has_all_tokens && (theirs.contains(&ours) || OTHER_OUTLINE.contains(&name))) {
            failures += &format!("{name}\n  ours   {ours}\n  theirs {theirs:?}\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

fn is_of_module(spec: &Spec) -> bool {
    spec.flags.contains(Flags::MODULE)
}

fn is_of_vector_sets(spec: &Spec) -> bool {
    spec.categories.contains(Categories::VECTORSET)
}

/// Redis names these commands in capitals, gives them no categories, and declares that each changes its key.
#[test]
fn vector_sets_have_the_commands_arities_and_flags_of_redis() {
    let Some(redis) = Redis::start_8() else {
        return;
    };
    let mut client = Client::connect(redis.address).unwrap();
    client.hello(3).unwrap();
    let listed = client.call(&["COMMAND", "LIST", "FILTERBY", "MODULE", "vectorset"]);
    let specs = COMMANDS.iter().map(|command| command.spec);
    let mut names = Vec::new();
    for mut spec in specs.filter(|it| is_of_vector_sets(it) && it.name != "vloadchunk") {
        names.push(bulk(&spec.name.to_uppercase()));
        // In Redis, it may exceed the memory limit.
        if spec.name == "vsetattr" {
            spec.flags = Flags::WRITE.with(Flags::MODULE).with(Flags::FAST);
        }
        let Value::Array(mut theirs) = client.call(&["COMMAND", "INFO", spec.name]).unwrap() else {
            panic!("COMMAND INFO returns an array");
        };
        let [Value::Array(ours), Value::Array(theirs)] = [info(&spec), theirs.remove(0)] else {
            panic!("no record for {}", spec.name);
        };
        assert_eq!(ours[1..6], theirs[1..6], "{}", spec.name);
    }
    assert_eq!(Value::Array(names).sorted(), listed.unwrap().sorted());
}

/// The modules declare no exact arity or keys for these, and Piccolo needs both to route a call.
const UNDECLARED: &[&str] = &["json.debug", "json.mget", "bf.debug"];

/// Removes the flags from which ACLs derive a key's permissions. The modules omit them, so that `%R~*` would allow writes.
fn without_permissions(value: &mut Value) {
    match value {
        Value::Array(values) | Value::Set(values) => {
            let permissions = ["access", "update", "insert", "delete"].map(status);
            values.retain(|it| !permissions.contains(it));
            values.iter_mut().for_each(without_permissions);
        }
        Value::Map(pairs) => pairs
            .iter_mut()
            .for_each(|it| without_permissions(&mut it.1)),
        _ => {}
    }
}

#[test]
fn records_are_those_of_redis_with_modules() {
    let Some(redis) = Redis::start_with_modules() else {
        return;
    };
    let mut client = Client::connect(redis.address).unwrap();
    client.hello(3).unwrap();
    let specs = COMMANDS.iter().map(|command| &command.spec);
    let specs = specs.filter(|spec| is_of_module(spec) && !is_of_vector_sets(spec));
    let specs: Vec<&Spec> = specs.collect();
    assert!(!specs.is_empty(), "no command has the flag `module`");
    let mut failures = String::new();
    for spec in specs {
        let name = spec.name;
        let Value::Array(mut theirs) = client.call(&["COMMAND", "INFO", name]).unwrap() else {
            panic!("COMMAND INFO returns an array");
        };
        let [ours, theirs] = [info(spec), theirs.remove(0)].map(|mut info| {
            without_permissions(&mut info);
            match without_notes(info) {
                // The flags and the categories.
                Value::Array(fields) if UNDECLARED.contains(&name) => {
                    format!("{}\n{}", fields[2], fields[6])
                }
                info => info.to_string(),
            }
        });
        if ours != theirs {
            failures += &format!("{name}\n--- ours\n{ours}\n--- Redis\n{theirs}\n");
        }
        let docs = client.call(&["COMMAND", "DOCS", name]).unwrap();
        let docs = get(&docs, name).unwrap();
        for (field, ours) in [("since", spec.since), ("group", spec.group)] {
            if let Some(theirs) = text(docs, field).filter(|theirs| theirs != ours) {
                failures += &format!("{name}: {field} is {ours}, Redis has {theirs}\n");
            }
        }
        // The modules wrap each option in a block, so only the tokens compare.
        let ours = our_outline(&spec.arguments());
        if let Some(theirs) = get(docs, "arguments").map(outline)
            && tokens(&ours) != tokens(&theirs)
        {
            failures += &format!("{name}\n  ours   {ours}\n  theirs {theirs}\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}
