//! Commands on a keyspace in this process, as a server and a shard of one replica would run them:
//! every write goes through the form that it has in the log.

use base::{Db, DoubleText, Timestamp};
use engine::log::{self, BatchHeader};
use engine::transaction::EXEC;
use engine::{
    Applied, Flags, Handler, Meter, ReadContext, Reply, WriteContext, apply, by_name,
    unknown_command,
};
use golden::Value;
use keyspace::ShardState;

/// A keyspace with the state of one session.
pub(crate) struct InProcess {
    pub(crate) keyspace: ShardState,
    /// The clock: the stamp of writes and the time of reads.
    pub(crate) now: Timestamp,
    pub(crate) db: Db,
    /// The version of the protocol, 2 or 3.
    pub(crate) protocol: u8,
    calls: u64,
    /// The meter of all calls.
    pub(crate) meter: Meter,
}

impl InProcess {
    pub(crate) fn new(now: Timestamp) -> InProcess {
        let keyspace = ShardState::new(0x5eed);
        InProcess {
            keyspace,
            now,
            db: Db::default(),
            protocol: 2,
            calls: 0,
            meter: Meter::default(),
        }
    }

    /// Runs a command; SELECT is known as well.
    pub(crate) fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Value {
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        let protocol = self.protocol;
        value(self.reply(&args), protocol)
    }

    /// Runs a command, and returns its `Reply` without protocol conversion.
    pub(crate) fn reply<'a>(&'a mut self, args: &'a [&'a [u8]]) -> Reply<'a> {
        self.calls += 1;
        if args[0].eq_ignore_ascii_case(b"SELECT") {
            return match args.get(1) {
                Some(number) => self.select(number),
                None => Reply::error("ERR wrong number of arguments for 'select' command"),
            };
        }
        let Some(command) = by_name(args[0]) else {
            return unknown_command(args);
        };
        if let Err(refusal) = command.spec.check(args) {
            return refusal;
        }
        if let Handler::Read(run) = command.handler {
            let now = self.now.max(self.keyspace.stamp());
            let context = ReadContext::new(self.db, now, self.calls, &self.meter);
            return run(&self.keyspace, args, context);
        }
        let mut entry = Vec::new();
        BatchHeader::new(self.now.max(self.keyspace.stamp()), self.calls).encode(&mut entry);
        log::encode(&mut entry, command.id, self.db, &args[1..]);
        match self.apply(&entry) {
            // No other client writes here, so a blocking call times out.
            Reply::Null if command.spec.flags.contains(Flags::BLOCKING) => Reply::NullArray,
            reply => reply,
        }
    }

    /// Runs calls as a transaction, and gives the reply to each.
    #[allow(
        dead_code,
        reason = "not all who include this module have transactions"
    )]
    pub(crate) fn exec(&mut self, calls: &[Vec<Vec<u8>>]) -> Vec<Value> {
        match self.exec_whole(calls) {
            Value::Array(replies) => replies,
            other => panic!("the transaction got {other}"),
        }
    }

    /// Runs calls as a transaction, and returns the reply to its `EXEC`.
    pub(crate) fn exec_whole(&mut self, calls: &[Vec<Vec<u8>>]) -> Value {
        self.calls += 1;
        let mut queued = Vec::new();
        for call in calls {
            let command = by_name(&call[0]).unwrap();
            let args: Vec<&[u8]> = call[1..].iter().map(Vec::as_slice).collect();
            log::encode(&mut queued, command.id, self.db, &args);
        }
        let mut entry = Vec::new();
        BatchHeader::new(self.now.max(self.keyspace.stamp()), self.calls).encode(&mut entry);
        log::encode(&mut entry, EXEC.id, self.db, &[&[], &queued]);
        value(self.apply(&entry), self.protocol)
    }

    /// Applies an entry of one command.
    fn apply(&mut self, mut entry: &[u8]) -> Reply<'static> {
        let header = BatchHeader::decode(&mut entry).unwrap();
        self.keyspace.set_stamp(header.stamp);
        let mut args = Vec::new();
        let (command, db) = log::decode(&mut entry, &mut args).unwrap();
        assert!(entry.is_empty(), "decoding takes all that encoding wrote");
        let context = WriteContext::new(db, header.stamp, header.seed, &self.meter);
        let Applied { reply, .. } = apply(&mut self.keyspace, command, &args, context);
        reply
    }

    fn select(&mut self, number: &[u8]) -> Reply<'static> {
        let number = std::str::from_utf8(number)
            .ok()
            .and_then(|number| number.parse().ok());
        match number.and_then(|number: u8| Db::among(Db::COUNT_MIN, number)) {
            Some(db) => {
                self.db = db;
                Reply::Ok
            }
            None => Reply::error("ERR DB index is out of range"),
        }
    }
}

/// A reply as a client of that protocol version sees it.
fn value(reply: Reply<'_>, protocol: u8) -> Value {
    let old = protocol == 2;
    let all = |replies: Vec<Reply<'_>>| -> Vec<Value> {
        replies
            .into_iter()
            .map(|reply| value(reply, protocol))
            .collect()
    };
    let nested = |pairs: Vec<(Reply<'_>, Reply<'_>)>| {
        let pairs = pairs.into_iter();
        Value::Array(
            pairs
                .map(|(first, second)| Value::Array(all(vec![first, second])))
                .collect(),
        )
    };
    match reply {
        Reply::Ok => Value::Simple("OK".to_owned()),
        Reply::Queued => Value::Simple("QUEUED".to_owned()),
        Reply::Null => Value::Null,
        Reply::NullArray if old => Value::NullArray,
        Reply::NullArray => Value::Null,
        Reply::Simple(text) => Value::Simple(text.to_owned()),
        Reply::Status(text) => Value::Simple(text),
        Reply::Error(text) => Value::Error(text.into_owned()),
        Reply::Integer(number) => Value::Integer(number),
        Reply::Double(number) | Reply::Decimal(number) => {
            let text = String::from_utf8_lossy(DoubleText::new(number).as_bytes()).into_owned();
            if old {
                Value::bulk(text)
            } else {
                Value::Double(text)
            }
        }
        Reply::LongDouble(digits) if old => Value::bulk(digits),
        Reply::LongDouble(digits) => Value::Double(digits),
        Reply::Boolean(truth) if old => Value::Integer(i64::from(truth)),
        Reply::Boolean(truth) => Value::Boolean(truth),
        Reply::BigNumber(digits) if old => Value::bulk(digits),
        Reply::BigNumber(digits) => Value::BigNumber(digits),
        Reply::Bulk(bytes) => Value::bulk(bytes),
        Reply::Verbatim { text, .. } if old => Value::bulk(text),
        Reply::Verbatim { format, text } => Value::Verbatim(
            String::from_utf8_lossy(&format).into_owned(),
            text.into_bytes(),
        ),
        Reply::Set(replies) if !old => Value::Set(all(replies)),
        Reply::Push(replies) if !old => Value::Push(all(replies)),
        Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
            Value::Array(all(replies))
        }
        Reply::Halted(halt) => Value::Simple(format!("halted: {halt:?}")),
        Reply::ByProtocol(both) => value(both[usize::from(!old)].clone(), protocol),
        Reply::Pairs(pairs) if !old => nested(pairs),
        Reply::ByKey(pairs) if old => nested(pairs),
        Reply::Map(pairs) | Reply::Pairs(pairs) if old => Value::Array(
            pairs
                .into_iter()
                .flat_map(|(key, one)| all(vec![key, one]))
                .collect(),
        ),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => Value::Map(
            pairs
                .into_iter()
                .map(|(key, one)| (value(key, protocol), value(one, protocol)))
                .collect(),
        ),
    }
}
