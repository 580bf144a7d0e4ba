//! Builds the values and calls of the [tables](crate::calls).

use std::collections::BTreeMap;

use base::{Db, Format, Timestamp};
use engine::{Meter, Reply, WriteContext, apply, by_name};
use keyspace::indexes::{self, definitions};
use keyspace::tier::testing::MemoryStore;
use keyspace::{Budget, ShardState, TierBudget};

use crate::calls::{CALLS, FILLS, SCRIPT};

/// The number of elements of a value, and the length of each.
pub(crate) const SHAPES: [(usize, usize); 3] = [(4, 1), (20_000, 1), (8, 100_000)];

const INDEXES: [(&str, &str); 2] = [
    ("h", "ON HASH PREFIX 1 hash SCHEMA 1 TEXT 2 TAG"),
    (
        "j",
        "ON JSON PREFIX 1 json SCHEMA $.s[*] AS s TAG $.t AS t TEXT",
    ),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mode {
    Hot,
    Cold,
    Indexed,
}

pub(crate) type Call = Vec<Vec<u8>>;

/// The values of one shape, by the names of their keys.
pub(crate) struct Values {
    pub(crate) count: usize,
    pub(crate) len: usize,
    dumps: BTreeMap<&'static str, Vec<u8>>,
}

impl Values {
    pub(crate) fn new((count, len): (usize, usize)) -> Values {
        let mut values = Values {
            count,
            len,
            dumps: BTreeMap::new(),
        };
        for (key, lines) in FILLS {
            let mut state = ShardState::new(1);
            for line in lines.split(';') {
                // A line with a number of its own runs once for each element.
                for number in 1..=if line.contains('@') {
                    values.times(key)
                } else {
                    1
                } {
                    let line = line.replace('@', &number.to_string());
                    let reply = write(&mut state, &values.call(&line));
                    assert!(!reply.is_error(), "{line}: {reply:?}");
                }
            }
            let Reply::Bulk(dump) = write(&mut state, &values.call(&format!("dump {key}"))) else {
                panic!("{key} is not filled");
            };
            values.dumps.insert(key, dump.into_owned());
        }
        values
    }

    /// Linking vectors takes long.
    fn times(&self, key: &str) -> usize {
        self.count
            .min(if key == "vectors" { 4000 } else { usize::MAX })
    }

    /// See [`CALLS`] for the notation.
    pub(crate) fn call(&self, line: &str) -> Call {
        let padding = "x".repeat(self.len - 1);
        let expand = |word: &str, number: usize| {
            let word = word.replace('#', &number.to_string());
            word.replace('~', &padding)
                .replace('%', &self.count.to_string())
        };
        let list =
            |item: &str| Vec::from_iter((1..=self.count).map(|it| expand(item, it))).join(",");
        let mut call = Vec::new();
        for word in line.split_whitespace() {
            if let Some(group) = word.strip_suffix("...") {
                let each = |number| {
                    group
                        .split('&')
                        .map(move |it| expand(it, number).into_bytes())
                };
                call.extend((1..=self.count).flat_map(each));
            } else if word == "RECORD" {
                // No links, a vector and its norm, a name and no attribute.
                let floats = [1_f32, 0.0, 1.0].map(f32::to_le_bytes).concat();
                call.push([&[0, 0], &floats[..], b"\x03new\x00"].concat());
            } else if let Some(key) = word.strip_prefix("DUMP:") {
                call.push(self.dumps[key].clone());
            } else {
                call.push(
                    match word {
                        "TEXT" => "word ".repeat(self.count * self.len.max(40) / 5),
                        "SHORT" => "ab".repeat(self.count.min(500)),
                        "SCRIPT" => SCRIPT.to_owned(),
                        "DIGEST" => String::from_iter(script::sha1(SCRIPT.as_bytes()).map(|it| format!("{it:02x}"))),
                        "LIBRARY" => format!(
                            "#!lua name=a\nredis.register_function{{function_name='copy', flags={{'no-writes'}}, callback=function(KEYS) {SCRIPT} end}}"
                        ),
                        "DOCUMENT" => format!(
                            r#"{{"n":[{}],"s":[{}],"b":[{}],"a":[{}],"o":{{{}}},"t":"text"}}"#,
                            list("#"),
                            list(r##""#~""##),
                            list("true"),
                            list("[#]"),
                            list(r##""#~":#"##)
                        ),
                        _ => expand(word, 1),
                    }
                    .into_bytes(),
                );
            }
        }
        call
    }

    /// A shard with the keys that the call names. A key with a `2` appended has the same value.
    pub(crate) fn shard_for(&self, call: &Call, mode: Mode) -> ShardState {
        let mut state = ShardState::new(1);
        state.set_format(Format::LATEST);
        let named = |word: &Vec<u8>| {
            let name = str::from_utf8(word.strip_suffix(b"2").unwrap_or(word)).ok()?;
            Some((word.clone(), self.dumps.get(name)?))
        };
        for (key, dump) in BTreeMap::from_iter(call.iter().take(12).filter_map(named)) {
            let restore = vec![b"restore".to_vec(), key, b"0".to_vec(), dump.clone()];
            assert_eq!(write(&mut state, &restore), Reply::Ok);
        }
        let spec = &by_name(&call[0]).unwrap().spec;
        if spec.keys.is_empty() && spec.subcommands.is_empty() || spec.name.starts_with("sort") {
            write(&mut state, &self.call("mset k:#~&#~..."));
        }
        if spec.group == "scripting" {
            for line in ["script load SCRIPT", "function load LIBRARY"] {
                assert!(!write(&mut state, &self.call(line)).is_error(), "{line}");
            }
        }
        if mode == Mode::Cold {
            MemoryStore::attach(&mut state);
            state.relieve().unwrap();
            state.set_budget(Budget {
                tier: Some(TierBudget::UNLIMITED),
                ..Budget::UNLIMITED
            });
        }
        for (name, words) in INDEXES.iter().filter(|_| mode == Mode::Indexed) {
            let words = Vec::from_iter(words.split(' ').map(str::as_bytes));
            let setting = definitions::setting_of_index(name);
            let definition = definitions::encode(&words);
            (state.change_settings(&[(&setting, Some(&definition))])).unwrap();
            while indexes::upkeep(&mut state, || 7).has_more {}
            assert!(state.indexes.get(name).unwrap().is_filled());
        }
        state
    }
}

fn write(state: &mut ShardState, call: &Call) -> Reply<'static> {
    let (args, meter) = (
        Vec::from_iter(call.iter().map(Vec::as_slice)),
        Meter::default(),
    );
    let context = WriteContext::new(Db::default(), Timestamp::ZERO, 1, &meter);
    apply(state, by_name(args[0]).unwrap(), &args, context).reply
}

/// Each of [`CALLS`].
pub(crate) fn lines() -> impl Iterator<Item = &'static str> {
    (CALLS.split([';', '\n']).map(str::trim)).filter(|it| !it.is_empty())
}

/// The modes that matter for a line, which is that call.
pub(crate) fn modes(line: &str, call: &Call) -> &'static [Mode] {
    let can_index = line.contains(" hash") || line.contains(" json");
    match can_index && by_name(&call[0]).unwrap().handler.is_write() {
        true => &[Mode::Hot, Mode::Cold, Mode::Indexed],
        false => &[Mode::Hot, Mode::Cold],
    }
}
