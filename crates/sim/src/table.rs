//! A workload that draws from the whole command table. The [oracle](crate::invariants::oracle) checks it against one keyspace.
//!
//! It runs without the other workloads, because it counts, swaps and flushes whole databases.

mod generate;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use engine::Reply;
use serde::{Deserialize, Serialize};

pub use self::generate::generate;
use crate::op::{Failure, Words};

/// Runs the calls in its arguments, each behind its length, and returns their replies.
const RUN: &str = "local r,i={},1 while ARGV[i] do \
    r[#r+1]=redis.pcall(unpack(ARGV,i+1,i+ARGV[i])) i=i+ARGV[i]+1 end return r";
/// The error of the script `CLOCK`.
pub const TIME_WENT_BACK: &str = "ERR the time is before that of the last call";
/// Stores the time in its last key, after it has looked at the first.
const CLOCK: &str = "redis.call('exists',KEYS[1]) local t=redis.call('time') t=t[1]*1000+t[2]/1000 \
    if t<(tonumber(redis.call('hget',KEYS[#KEYS],'time')) or 0) then return redis.error_reply(ARGV[1]) end \
    redis.call('hset',KEYS[#KEYS],'time',t) return t";
/// Leaves a member behind unless the commit of SPOP picks the same one as its speculation.
const PICK: &str = "redis.call('sadd',KEYS[1],1,2,3,4) local m=redis.call('spop',KEYS[1])+0 \
    redis.call('exists',KEYS[2]) for i=1,4 do if i~=m then redis.call('srem',KEYS[1],i) end end";
/// Returns the keys of a full scan.
const SCAN: &str = "local r,c={},'0' repeat local p=redis.call('scan',c,'count',3) c=p[1] \
    for _,k in ipairs(p[2]) do r[#r+1]=k end until c=='0' table.sort(r) return r";
/// Moves a value of any type.
const TRANSFER: &str = "local v=redis.call('dump',KEYS[1]) if not v then return 0 end \
    redis.call('del',KEYS[1]) return redis.call('restore',KEYS[2],0,v,'replace')";

/// What one connection sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The database that it selects.
    pub db: u8,
    /// The keys that it watches first. If there are any, its last request is a transaction, which waits for the earlier replies.
    pub watched: Vec<String>,
    /// It sends them as a pipeline.
    pub requests: Vec<Request>,
    /// If set, it ends with a full SCAN of this `COUNT`.
    pub scan: Option<u32>,
}

/// What takes effect at one moment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Request {
    /// Words separated by spaces. `$name` stands for a script or a payload.
    Call(String),
    /// EVAL, EVALSHA, FCALL or one of their read-only variants, with the keys that it declares and the calls that it makes.
    Script(String, Vec<String>, Vec<String>),
    /// MULTI, these, and EXEC.
    Multi(Vec<Request>),
}

/// The commands that EVALSHA and FCALL need first. They can be repeated.
pub fn loads() -> [String; 2] {
    ["script load $run", "function load replace $library"].map(String::from)
}

/// The words of a [`Request::Call`].
pub fn words(call: &str) -> Words {
    let mut words: Words = call.split(' ').map(word).collect();
    if call.contains("$clock") {
        words.push(TIME_WENT_BACK.into());
    }
    words
}

fn word(word: &str) -> Vec<u8> {
    match word {
        "$run" => RUN.into(),
        "$digest" => script::hex(&script::sha1(RUN.as_bytes())).into(),
        "$library" => format!(
            "#!lua name=table\nlocal function run(KEYS,ARGV) {RUN} end redis.register_function('run',run) \
             redis.register_function{{function_name='read',callback=run,flags={{'no-writes'}}}}"
        )
        .into(),
        "$clock" => CLOCK.into(),
        "$pick" => PICK.into(),
        "$scan" => SCAN.into(),
        "$transfer" => TRANSFER.into(),
        "$payload" => rdb::Writer::of_string(b"restored"),
        // An element of two bits without links, named `v`.
        "$vector" => [&[0, 0, 1][..], &[0; 7], &1_f32.to_le_bytes(), b"\x01v\0"].concat(),
        word => word.into(),
    }
}

impl Request {
    /// Its commands, without MULTI and EXEC.
    pub fn commands(&self) -> Vec<Words> {
        match self {
            Request::Call(call) => vec![words(call)],
            Request::Script(name, keys, calls) => {
                let body = match &name[..] {
                    "eval" | "eval_ro" => "$run",
                    "evalsha" | "evalsha_ro" => "$digest",
                    "fcall" => "run",
                    _ => "read",
                };
                let mut all = words(&format!("{name} {body} {}", keys.len()));
                all.extend(keys.iter().map(|key| word(key)));
                for call in calls.iter().map(|call| words(call)) {
                    all.push(call.len().to_string().into());
                    all.extend(call);
                }
                vec![all]
            }
            Request::Multi(requests) => requests.iter().flat_map(Request::commands).collect(),
        }
    }

    /// Whether one of its commands goes through the log.
    pub fn is_write(&self) -> bool {
        let is_write = |words: &Words| {
            engine::by_name(&words[0]).is_some_and(|command| command.handler.is_write())
        };
        self.commands().iter().any(is_write)
    }

    /// Whether it is one of [`loads`].
    pub fn is_load(&self) -> bool {
        matches!(self, Request::Call(call) if loads().contains(call))
    }

    fn sent(&self) -> Vec<Words> {
        match self {
            Request::Multi(_) => {
                [vec![words("multi")], self.commands(), vec![words("exec")]].concat()
            }
            _ => self.commands(),
        }
    }
}

impl Session {
    /// The commands that it sends without waiting for a reply, round by round. The pages of its scan follow.
    fn rounds(&self) -> Vec<Vec<Words>> {
        let mut rounds = vec![vec![words(&format!("select {}", self.db))]];
        if !self.watched.is_empty() {
            rounds[0].push(words(&format!("watch {}", self.watched.join(" "))));
        }
        for (number, request) in self.requests.iter().enumerate() {
            rounds.resize(self.round_of(number) + 1, Vec::new());
            rounds[self.round_of(number)].extend(request.sent());
        }
        rounds
    }

    /// The round in which that request is sent.
    pub fn round_of(&self, number: usize) -> usize {
        usize::from(!self.watched.is_empty() && number + 1 == self.requests.len())
    }

    /// The commands to send once all earlier ones have these replies; none at the end.
    pub fn next_commands(&self, replies: &[Reply<'_>]) -> Vec<Words> {
        if replies.iter().any(|reply| Failure::of(reply).is_some()) {
            return Vec::new();
        }
        let mut sent = 0;
        for round in self.rounds() {
            if sent == replies.len() {
                return round;
            }
            sent += round.len();
        }
        let cursor = match replies[sent..].last() {
            None => Some("0".into()),
            Some(page) => scan_page(page)
                .map(|(cursor, _)| cursor)
                .filter(|it| it != "0"),
        };
        let page = |(cursor, count)| words(&format!("scan {cursor} count {count}"));
        cursor.zip(self.scan).map(page).into_iter().collect()
    }

    /// The requests that a log entry may hold, each with its database. A log cannot tell equal ones apart.
    pub fn writes(&self) -> BTreeSet<(u8, Request)> {
        let is_logged = |it: &&Request| it.is_write() || matches!(it, Request::Multi(_));
        let writes = (self.requests.iter().filter(is_logged)).filter(|it| !it.is_load());
        writes.map(|request| (self.db, request.clone())).collect()
    }
}

/// The cursor and the keys in a reply of SCAN.
pub fn scan_page<'r>(reply: &'r Reply<'_>) -> Option<(String, &'r [Reply<'r>])> {
    let Reply::Array(page) = reply else {
        return None;
    };
    let [Reply::Bulk(cursor), Reply::Array(keys)] = &page[..] else {
        return None;
    };
    Some((String::from_utf8_lossy(cursor).into_owned(), keys))
}

/// A session that has ended.
#[derive(Debug)]
pub struct Record {
    /// Its position in the plan's work.
    pub number: usize,
    /// What it was to send.
    pub session: Session,
    /// The [progress](crate::invariants::Witness::progress) and the true time at its start, and after each round.
    pub moments: Vec<(usize, Duration)>,
    /// The replies that it got.
    pub replies: Vec<Reply<'static>>,
}

impl Record {
    /// The reply to each request, if it has one, and the pages of the scan.
    pub fn replies(&self) -> (Vec<Option<&Reply<'static>>>, &[Reply<'static>]) {
        let mut sent = 1 + usize::from(!self.session.watched.is_empty());
        let reply = |request: &Request| {
            sent += request.sent().len();
            self.replies.get(sent - 1)
        };
        let replies = self.session.requests.iter().map(reply).collect();
        (replies, self.replies.get(sent..).unwrap_or_default())
    }
}
