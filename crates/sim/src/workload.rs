//! Multi-key requests over keys without hash tags, whose replies [`crate::serializability`] can check.
//!
//! A [`Work`] is one connection's dialog. It makes the commands, and [`observe`] turns their replies into transactions.
//! `tests/support/transactions.py` sends the same commands to real nodes.

pub mod fill;
mod generate;
pub mod observe;
pub mod search;

use std::time::Duration;

use engine::Reply;
use serde::{Deserialize, Serialize};

pub use self::generate::generate;
use crate::network::Machine;
use crate::op::Words;
use crate::table::Session;

/// Every key of this workload begins with it.
pub const PREFIX: &str = "tx:";
/// The number of keys in a bank or pool.
pub(crate) const WIDTH: u8 = 4;
/// The lowest balance that [`Bank::Guarded`] allows.
const FLOOR: i64 = -10;

/// Takes the keys from KEYS, or else from ARGV. An empty value reads.
const LISTS_SCRIPT: &str = "local r={} for i=1,#ARGV/2 do local k,v=KEYS[i] or ARGV[2*i-1],ARGV[2*i] \
    r[i]=v=='' and redis.call('lrange',k,0,-1) or redis.call('rpush',k,v) end";
/// Reads keys of many shards before each call, so that shards keep the script's state and it runs ahead. Each key depends on a reply.
const DETOURS: &str = "local call,n=redis.call,0 local redis={call=function(...) local k=select(2,...) \
    for j=1,10 do n=n+1+call(j%5==0 and 'llen' or 'exists',j%5==0 and k or 'tx:detour:'..n%16) end return call(...) end} ";
const TRANSFER_SCRIPT: &str = "if (redis.call('get',KEYS[1]) or 0)-ARGV[1]<0+ARGV[2] then return 0 end \
    redis.call('decrby',KEYS[1],ARGV[1]) return redis.call('incrby',KEYS[2],ARGV[1])";
/// The error of [`Via::FailingScript`].
const FAILURE: &str = "ERR on purpose";
/// The setting that the error of [`Via::GreedyScript`] names.
const BUDGET: &str = "script-max-memory";

/// A client starts this once the time has come and its previous work has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedWork {
    /// Not before.
    pub at: Duration,
    /// The client.
    pub client: u32,
    /// It connects there, or to the next machine that runs a node.
    pub machine: Machine,
    /// The requests.
    pub work: Work,
}

/// See the module. Keys are numbered within their kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Appends a value to each list, or reads it.
    Lists(Via, Vec<(u8, Option<u64>)>),
    /// Moves an amount from one account to another.
    Transfer(Bank, u8, u8, i64),
    /// Sets the balances to plus and minus this amount with MSET; deletes all accounts if it is zero.
    Reset(Bank, i64),
    /// Reads all accounts with MGET.
    Audit(Bank),
    /// Resets [`Bank::Expiring`] to that amount, and gives all accounts a TTL of so many ms.
    Expire(i64, u64),
    /// Swaps the databases of [`Bank::Remote`].
    SwapDatabases,
    /// Empties a database of [`Bank::Remote`].
    Flush(u8),
    /// Adds a token to a key.
    Mint(Pool, u8, u64),
    /// Moves a token with LMOVE or SMOVE. A set gives up the token named here, if it has it.
    Move(Pool, u8, u8, u64),
    /// Moves a token with BLMOVE.
    BlockingMove(u8, u8),
    /// Takes a token with BLPOP of all queues, beginning with that one.
    Take(u8),
    /// Renames a list of tokens with RENAMENX.
    Rename(u8, u8),
    /// Exchanges two lists of tokens with RENAME in a transaction.
    Swap(u8, u8),
    /// Reads all keys in a transaction.
    Census(Pool),
    /// Reads all sets of tokens with SUNION.
    Union,
    /// Pipelines `SET job:n 1; SET latest n`.
    Publish(u64),
    /// Reads `latest`, then its job.
    Follow,
    /// A session of the [other workload](crate::table).
    Table(Session),
    /// Adds keys, against a memory limit.
    Fill(fill::Fill),
    /// A part of the [search workload](search).
    Search(search::SearchWork),
}

/// How the operations on lists are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Via {
    /// As separate commands.
    Pipeline,
    /// In MULTI.
    Multi,
    /// The reads follow a WATCH of their keys. The appends follow their replies, in MULTI.
    Watch,
    /// In a script that declares its keys.
    Script,
    /// In a script that declares only its first key.
    UndeclaredScript,
    /// In a script that then raises an error, which keeps its writes.
    FailingScript,
    /// In a script that then exceeds its memory budget, which undoes its writes.
    GreedyScript,
    /// In a script that changes shards many times.
    LongScript,
    /// As separate scripts.
    ScriptPipeline,
}

/// Accounts whose total is zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bank {
    /// Transfers are DECRBY and INCRBY in MULTI.
    Open,
    /// Transfers are scripts that refuse to overdraw an account.
    Guarded,
    /// There are no transfers, and all accounts expire together.
    Expiring,
    /// As `Open`, in database 1 or 2, which are swapped and flushed.
    Remote(u8),
}

/// Keys among which tokens move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pool {
    /// The keys are lists.
    Lists,
    /// The keys are sets.
    Sets,
    /// The keys are lists, from which tokens are taken.
    Queues,
}

fn key(kind: impl std::fmt::Debug, number: u8) -> String {
    format!("{PREFIX}{kind:?}:{number}")
}

impl Bank {
    /// Both remote banks have the same keys.
    fn kind(self) -> Bank {
        match self {
            Bank::Remote(_) => Bank::Remote(0),
            bank => bank,
        }
    }
}

fn list(number: u8) -> String {
    format!("{PREFIX}list:{number}")
}

/// The keys of a bank or pool, each followed by `suffix`.
fn all(kind: impl std::fmt::Debug + Copy, suffix: impl Fn(u8) -> String) -> String {
    (0..WIDTH)
        .flat_map(|number| ["|".into(), key(kind, number), suffix(number)])
        .collect()
}

fn list_command(&(number, value): &(u8, Option<u64>)) -> String {
    match value {
        Some(value) => format!("rpush|{}|{value};", list(number)),
        None => format!("lrange|{}|0|-1;", list(number)),
    }
}

/// The values of the [`list_command`]s in a script's arguments, also if these are encoded within one argument.
pub(crate) fn appended_values(args: &[&[u8]]) -> Vec<u64> {
    let mut bytes = Vec::new();
    for arg in args {
        base::varint::put_bytes(&mut bytes, arg);
    }
    let value = |at: usize| {
        let rest = &mut bytes[at..].strip_prefix(b"rpush")?;
        base::varint::take_bytes(rest).ok()?;
        let digits = base::varint::take_bytes(rest).ok()?;
        str::from_utf8(digits).ok()?.parse().ok()
    };
    (0..bytes.len()).filter_map(value).collect()
}

fn lists_script(via: Via, ops: &[(u8, Option<u64>)]) -> String {
    let (declared, end) = match via {
        Via::UndeclaredScript => (1, "return r".into()),
        Via::FailingScript => (ops.len(), format!("error({{err='{FAILURE}'}})")),
        Via::GreedyScript => (ops.len(), "return string.rep('x',2e9)".into()),
        _ => (ops.len(), "return r".into()),
    };
    let start = if via == Via::LongScript { DETOURS } else { "" };
    let mut text = format!("eval|{start}{LISTS_SCRIPT} {end}|{declared}");
    for (number, _) in &ops[..declared] {
        text += &format!("|{}", list(*number));
    }
    for (number, value) in ops {
        let value = value.map(|value| value.to_string()).unwrap_or_default();
        text += &format!("|{}|{value}", list(*number));
    }
    text
}

impl Work {
    /// The commands to send once all earlier ones have these replies; none at the end.
    pub fn next_commands(&self, replies: &[Reply<'_>]) -> Vec<Words> {
        let text = match (self, replies) {
            (Work::Table(session), _) => return session.next_commands(replies),
            (Work::Search(work), _) => work.commands(replies),
            (_, []) => self.select() + &self.first_commands(),
            _ if replies.iter().any(Reply::is_error) => String::new(),
            (Work::Lists(Via::Watch, ops), _) => {
                let appends: Vec<_> = ops.iter().filter(|(_, value)| value.is_some()).collect();
                let is_first = replies.len() == 1 + ops.len() - appends.len();
                let appends: String = appends.into_iter().map(list_command).collect();
                match is_first {
                    true => format!("multi;{appends}exec"),
                    false => String::new(),
                }
            }
            (Work::Follow, [Reply::Bulk(latest)]) => {
                format!("get|{PREFIX}job:{}", String::from_utf8_lossy(latest))
            }
            _ => String::new(),
        };
        text.split_terminator(';')
            .map(|command| command.split('|').map(Into::into).collect())
            .collect()
    }

    fn select(&self) -> String {
        match *self {
            Work::Transfer(Bank::Remote(db), ..)
            | Work::Reset(Bank::Remote(db), _)
            | Work::Audit(Bank::Remote(db))
            | Work::Flush(db) => format!("select|{db};"),
            _ => String::new(),
        }
    }

    fn first_commands(&self) -> String {
        let bare = |_| String::new();
        match *self {
            Work::Lists(Via::Pipeline, ref ops) => ops.iter().map(list_command).collect(),
            Work::Lists(Via::ScriptPipeline, ref ops) => {
                let script = |op: &(u8, _)| {
                    let (key, command) = (list(op.0), list_command(op));
                    format!("eval|return redis.call(unpack(ARGV))|1|{key}|{command}")
                };
                ops.iter().map(script).collect()
            }
            Work::Lists(Via::Multi, ref ops) => {
                let commands: String = ops.iter().map(list_command).collect();
                format!("multi;{commands}exec")
            }
            Work::Lists(Via::Watch, ref ops) => {
                let reads = || ops.iter().filter(|(_, value)| value.is_none());
                let keys: Vec<_> = reads().map(|(number, _)| list(*number)).collect();
                let commands: String = reads().map(list_command).collect();
                format!("watch|{};{commands}", keys.join("|"))
            }
            Work::Lists(via, ref ops) => lists_script(via, ops),
            Work::Transfer(bank, from, to, amount) => {
                let (from, to) = (key(bank.kind(), from), key(bank.kind(), to));
                match bank {
                    Bank::Guarded => {
                        format!("eval|{TRANSFER_SCRIPT}|2|{from}|{to}|{amount}|{FLOOR}")
                    }
                    _ => format!("multi;decrby|{from}|{amount};incrby|{to}|{amount};exec"),
                }
            }
            Work::Reset(bank, 0) => format!("del{}", all(bank.kind(), bare)),
            Work::Reset(bank, amount) => {
                let balance = |number| format!("|{}", [amount, -amount][usize::from(number % 2)]);
                format!("mset{}", all(bank.kind(), balance))
            }
            Work::Audit(bank) => format!("mget{}", all(bank.kind(), bare)),
            Work::Expire(amount, ttl_ms) => {
                let reset = Work::Reset(Bank::Expiring, amount).first_commands();
                let expire = |number| format!("pexpire|{}|{ttl_ms};", key(Bank::Expiring, number));
                format!(
                    "multi;{reset};{}exec",
                    (0..WIDTH).map(expire).collect::<String>()
                )
            }
            Work::SwapDatabases => "swapdb|1|2".into(),
            Work::Flush(_) => "flushdb".into(),
            Work::Mint(pool @ Pool::Sets, to, token) => format!("sadd|{}|{token}", key(pool, to)),
            Work::Mint(pool, to, token) => format!("rpush|{}|{token}", key(pool, to)),
            Work::Move(pool, from, to, token) => {
                let (from, to) = (key(pool, from), key(pool, to));
                match pool {
                    Pool::Lists | Pool::Queues => format!("lmove|{from}|{to}|left|right"),
                    Pool::Sets => format!("smove|{from}|{to}|{token}"),
                }
            }
            Work::BlockingMove(from, to) => {
                let (from, to) = (key(Pool::Lists, from), key(Pool::Lists, to));
                format!("blmove|{from}|{to}|left|right|0.2")
            }
            Work::Take(first) => {
                let keys = (0..WIDTH).map(|step| key(Pool::Queues, (first + step) % WIDTH));
                format!("blpop|{}|0.3", keys.collect::<Vec<_>>().join("|"))
            }
            Work::Rename(from, to) => {
                let (from, to) = (key(Pool::Lists, from), key(Pool::Lists, to));
                format!("renamenx|{from}|{to}")
            }
            // The padding makes both keys exist.
            Work::Swap(one, other) => {
                let [a, b, spare] = [one, other, WIDTH].map(|number| key(Pool::Lists, number));
                format!(
                    "multi;rpush|{a}|0;rpush|{b}|0;rename|{a}|{spare};rename|{b}|{a};rename|{spare}|{b};\
                     rpop|{a};rpop|{b};exec"
                )
            }
            Work::Census(pool) => {
                let read = |number| match pool {
                    Pool::Lists | Pool::Queues => format!("lrange|{}|0|-1;", key(pool, number)),
                    Pool::Sets => format!("smembers|{};", key(pool, number)),
                };
                format!("multi;{}exec", (0..WIDTH).map(read).collect::<String>())
            }
            Work::Union => format!("sunion{}", all(Pool::Sets, bare)),
            Work::Publish(job) => format!("set|{PREFIX}job:{job}|1;set|{PREFIX}latest|{job}"),
            Work::Follow => format!("get|{PREFIX}latest"),
            Work::Fill(fill) => fill.commands(),
            Work::Table(_) | Work::Search(_) => unreachable!("it makes its own commands"),
        }
    }
}
