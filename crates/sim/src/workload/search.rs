//! Searches, and the writes that move documents into and out of their results.
//!
//! Each list is a JSON document outside the index. A write appends to it, copies it to one of its places under the index's prefix, and
//! takes the other places out of the results. So a search finds each list once, and is a transaction that reads these lists.
//! A second index has hashes: accounts whose total is zero.

use std::collections::BTreeMap;

use engine::Reply;
use serde::{Deserialize, Serialize};

use super::{Bank, PREFIX, WIDTH, list};
use crate::serializability::Op;

/// The number of lists.
pub const LISTS: u8 = 4;
/// The number of places of each.
pub const PLACES: u8 = 3;
pub(super) const UNKNOWN_INDEX: Reply<'static> = Reply::refusal("Unknown index name");
/// The rank and the coordinates of a retired copy are beyond those of all lists.
const RETIRED: &str = r#"{"state":"retired","text":"old copy","rank":99,"vector":[99,99]}"#;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SearchWork {
    /// Moves lists in one transaction.
    Move(Vec<Move>),
    /// Searches the copies between two moves, all in one transaction.
    Between(Move, Query, Move),
    /// Moves an amount from one account of [`Bank::Open`] to another.
    Transfer(u8, u8, i64),
    /// Sets the accounts of [`Bank::Expiring`] to plus and minus an amount, with a TTL of so many ms.
    Expire(i64, u64),
    /// A search. If its index is unknown, the client creates that and searches again.
    Find(Query),
    /// Drops an index.
    Drop(Index),
    /// Adds the field of that number to an index.
    Alter(Index, u64),
}

/// A list moves to a place, where it may already be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Its number.
    pub list: u8,
    /// It is appended first.
    pub value: Option<u64>,
    /// The place.
    pub to: u8,
    /// Whether the copy gets there by RENAME.
    pub is_renamed: bool,
    /// The fate of the other places.
    pub exit: Exit,
}

/// How a document leaves the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// DEL.
    Deleted,
    /// RENAME out of the prefix.
    Renamed,
    /// PEXPIREAT in the past.
    Expired,
    /// It stays in the index with another tag, text, rank and vector, and perhaps a TTL of so many ms.
    Retired(Option<u64>),
}

/// What a search asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The lists from one number to another, by a tag and a range.
    Range(u8, u8),
    /// All lists by a word, with scores.
    Text,
    /// So many of the first lists, by SORTBY and LIMIT.
    Top(u8),
    /// The same by KNN.
    Nearest(u8),
    /// The total of a bank, by an aggregation.
    Total(Bank),
}

/// The indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Index {
    /// Of the copies of lists.
    Copies,
    /// Of the accounts.
    Accounts,
}

#[derive(Deserialize)]
struct Document {
    state: String,
    rank: u8,
    #[serde(default)]
    values: Vec<u64>,
}

fn place(list: u8, place: u8) -> String {
    format!("{PREFIX}copy:{list}:{place}")
}

fn account(bank: Bank, number: u8) -> String {
    format!("{PREFIX}account:{bank:?}:{number}")
}

impl Index {
    fn create(self) -> String {
        let definition = match self {
            Index::Copies => format!(
                "on json prefix 1 {PREFIX}copy: schema $.state as state tag $.text as text text $.rank as rank numeric sortable \
                 $.values[*] as values numeric $.vector as vector vector hnsw 6 type float32 dim 2 distance_metric l2"
            ),
            Index::Accounts => {
                format!("prefix 1 {PREFIX}account: schema bank tag balance numeric")
            }
        };
        format!("ft.create|{self:?}|{}", definition.replace(' ', "|"))
    }

    /// Searches that show all that it holds of each document.
    pub(crate) fn probes(self) -> Vec<String> {
        let sorted = |query, field| format!("ft.search|{self:?}|{query}|sortby|{field}|limit|0|99");
        match self {
            Index::Copies => vec![
                sorted("*", "rank"),
                sorted("@state:{retired}", "rank"),
                sorted("@state:{current}", "values"),
                sorted("@values:[0 +inf]", "rank"),
                Query::Text.command(),
                Query::Nearest(99).command(),
            ],
            Index::Accounts => vec![sorted("*", "balance"), sorted("@bank:{Open}", "balance")],
        }
    }
}

impl Move {
    /// The second command appends, if any does.
    fn commands(self) -> Vec<String> {
        let (number, original, spare) = (
            self.list,
            list(self.list),
            format!("{PREFIX}spare:{}", self.list),
        );
        let empty = format!(
            r#"{{"state":"current","text":"latest copy","rank":{number},"vector":[{number},0],"values":[]}}"#
        );
        let mut commands = vec![format!("json.set|{original}|$|{empty}|nx")];
        commands.extend((self.value).map(|it| format!("json.arrappend|{original}|.values|{it}")));
        for other in (0..PLACES).filter(|it| *it != self.to) {
            let other = place(number, other);
            match self.exit {
                Exit::Deleted => commands.push(format!("del|{other}")),
                Exit::Renamed => commands.extend([
                    format!("json.set|{other}|$|{RETIRED}|nx"),
                    format!("rename|{other}|{spare}"),
                ]),
                Exit::Expired => commands.push(format!("pexpireat|{other}|1")),
                Exit::Retired(ttl_ms) => {
                    commands.push(format!("json.merge|{other}|$|{RETIRED}"));
                    commands.extend(ttl_ms.map(|it| format!("pexpire|{other}|{it}")));
                }
            }
        }
        let to = place(number, self.to);
        match self.is_renamed {
            true => commands.extend([
                format!("copy|{original}|{spare}|replace"),
                format!("rename|{spare}|{to}"),
            ]),
            false => commands.push(format!("copy|{original}|{to}|replace")),
        }
        commands
    }
}

impl Query {
    fn index(self) -> Index {
        match self {
            Query::Total(_) => Index::Accounts,
            _ => Index::Copies,
        }
    }

    fn command(self) -> String {
        let index = self.index();
        let rest = match self {
            Query::Range(first, last) => format!("@state:{{current}} @rank:[{first} {last}]"),
            Query::Text => "latest".into(),
            Query::Top(count) => format!("*|sortby|rank|limit|0|{count}"),
            Query::Nearest(count) => format!(
                "*=>[KNN {count} @vector $origin as distance]|params|2|origin|{}|sortby|distance|limit|0|{count}|dialect|2",
                "\0".repeat(8)
            ),
            Query::Total(bank) => {
                return format!(
                    "ft.aggregate|{index:?}|@bank:{{{bank:?}}}|groupby|1|@bank|reduce|sum|1|@balance|as|total"
                );
            }
        };
        format!("ft.search|{index:?}|{rest}")
    }

    /// The reads that a result stands for. A list that it lacks counts as empty.
    fn reads(self, reply: &Reply<'_>) -> Option<Vec<Op>> {
        let Reply::Array(elements) = reply else {
            return None;
        };
        let (total, hits) = elements.split_first()?;
        let (wanted, is_ranked) = match self {
            Query::Range(first, last) => (first..last + 1, false),
            Query::Text => (0..LISTS, false),
            Query::Top(count) | Query::Nearest(count) => (0..count, true),
            Query::Total(_) => {
                let balances = hits.iter().map(|row| field(row, "total")?.parse().ok());
                let (balances, floor) = (balances.collect::<Option<_>>()?, None);
                return Some(vec![Op::Audit { balances, floor }]);
            }
        };
        let documents = (hits.chunks(2))
            .map(|hit| serde_json::from_str::<Document>(field(hit.get(1)?, "$")?).ok());
        let documents: Vec<Document> = documents.collect::<Option<_>>()?;
        let is_plausible = match is_ranked {
            true => documents.len() <= wanted.len() && documents.is_sorted_by_key(|it| it.rank),
            false => {
                *total == Reply::Integer(documents.len() as i64)
                    && documents.iter().all(|it| wanted.contains(&it.rank))
            }
        };
        let mut lists: BTreeMap<u8, Vec<Vec<u64>>> = BTreeMap::new();
        for it in documents.into_iter().filter(|it| it.state == "current") {
            lists.entry(it.rank).or_default().push(it.values);
        }
        // The history's check judges these, because a run that loses writes can keep half of a move.
        let repeated = lists.iter().filter(|it| it.1.len() > 1);
        let mut ops = Vec::from_iter(repeated.map(|(number, copies)| Op::Copies {
            key: list(*number),
            count: copies.len(),
        }));
        ops.extend(wanted.map(|number| Op::Read {
            key: list(number),
            values: (lists.get_mut(&number).and_then(Vec::pop)).unwrap_or_default(),
        }));
        is_plausible.then_some(ops)
    }
}

fn field<'r>(fields: &'r Reply<'_>, name: &str) -> Option<&'r str> {
    let Reply::Map(fields) = fields else {
        return None;
    };
    fields.iter().find_map(|pair| match pair {
        (Reply::Bulk(it), Reply::Bulk(value)) if **it == *name.as_bytes() => {
            str::from_utf8(value).ok()
        }
        _ => None,
    })
}

impl SearchWork {
    /// The commands that follow these replies.
    pub(super) fn commands(&self, replies: &[Reply<'_>]) -> String {
        let atomic = |commands: Vec<String>| format!("multi;{};exec", commands.join(";"));
        match (self, replies) {
            (SearchWork::Find(query), [first]) if *first == UNKNOWN_INDEX => query.index().create(),
            (SearchWork::Find(query), [] | [_, _]) => query.command(),
            (_, [_, ..]) => String::new(),
            (SearchWork::Move(moves), _) => {
                atomic(moves.iter().flat_map(|it| it.commands()).collect())
            }
            (SearchWork::Between(first, query, second), _) => {
                atomic([first.commands(), vec![query.command()], second.commands()].concat())
            }
            (&SearchWork::Transfer(from, to, amount), _) => {
                let add = |(number, amount)| {
                    let key = account(Bank::Open, number);
                    format!("hset|{key}|bank|Open;hincrby|{key}|balance|{amount}")
                };
                atomic([(from, -amount), (to, amount)].map(add).into())
            }
            (&SearchWork::Expire(amount, ttl_ms), _) => {
                let set = |number| {
                    let key = account(Bank::Expiring, number);
                    let balance = [amount, -amount][usize::from(number % 2)];
                    format!("hset|{key}|bank|Expiring|balance|{balance};pexpire|{key}|{ttl_ms}")
                };
                atomic((0..WIDTH).map(set).collect())
            }
            (SearchWork::Drop(index), _) => format!("ft.dropindex|{index:?}"),
            (SearchWork::Alter(index, number), _) => {
                format!("ft.alter|{index:?}|schema|add|$.rank|as|added{number}|numeric")
            }
        }
    }

    /// Its operations, given the last reply if that is known. `None` if the reply is impossible.
    pub(super) fn ops(&self, reply: Option<&Reply<'_>>) -> Option<Vec<Op>> {
        let replies = match (self, reply) {
            (SearchWork::Drop(_) | SearchWork::Alter(..), Some(Reply::Ok)) | (_, None) => &[][..],
            (_, Some(reply)) if *reply == UNKNOWN_INDEX => &[],
            (SearchWork::Find(query), Some(reply)) => return query.reads(reply),
            (_, Some(Reply::Array(replies))) => replies,
            _ => return None,
        };
        let (moves, mut search) = match self {
            SearchWork::Move(moves) => (moves.clone(), None),
            SearchWork::Between(first, query, second) => (vec![*first, *second], Some(query)),
            _ => (Vec::new(), None),
        };
        // Only a search may fail by itself.
        let search_at = search.map(|_| moves[0].commands().len());
        if (replies.iter().enumerate()).any(|(at, it)| it.is_error() && Some(at) != search_at) {
            return None;
        }
        let (mut ops, mut position) = (Vec::new(), 0);
        for it in moves {
            let length = match replies.get(position + 1) {
                Some(Reply::Integer(length)) => Some(*length as usize),
                _ => None,
            };
            let key = list(it.list);
            ops.extend(it.value.map(|value| Op::Append { key, value, length }));
            position += it.commands().len();
            if let Some(query) = search.take() {
                if let Some(found) = replies.get(position).filter(|it| !it.is_error()) {
                    ops.extend(query.reads(found)?);
                }
                position += 1;
            }
        }
        Some(ops)
    }
}
