//! A connection that is made again when it breaks.

use std::io::{ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use resp::Value;
use resp::client::request;

use crate::control::{Target, refused};
use crate::stream::Stream;

/// How long a server may be away, or take nothing, before the import ends.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a single reply may take.
const REPLY: Duration = Duration::from_secs(60);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const PIECE_BYTES: usize = 64 * 1024;

/// Waits between attempts that came to nothing, until it is enough.
pub(crate) struct Patience<'s> {
    stop: &'s AtomicBool,
    since: Option<Instant>,
    pause: Duration,
}

impl<'s> Patience<'s> {
    pub(crate) fn new(stop: &'s AtomicBool) -> Patience<'s> {
        Patience {
            stop,
            since: None,
            pause: FIRST_PAUSE,
        }
    }

    /// Something went on.
    pub(crate) fn renew(&mut self) {
        *self = Patience::new(self.stop);
    }

    /// Waits before another attempt.
    ///
    /// # Errors
    /// The last error, when there were attempts for long enough or somebody else has ended the import.
    pub(crate) fn wait(&mut self, error: anyhow::Error) -> Result<()> {
        let since = *self.since.get_or_insert_with(Instant::now);
        if self.stop.load(Ordering::Relaxed) {
            return Err(error);
        }
        if since.elapsed() > PATIENCE {
            return Err(error.context(format!("no progress for {} s", PATIENCE.as_secs())));
        }
        thread::sleep(self.pause);
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        Ok(())
    }
}

/// Whether the same may be taken later, of which a server says this now; it has done nothing.
pub(crate) fn may_pass(error: &str) -> bool {
    matches!(
        error.split(' ').next().unwrap_or_default(),
        "TRYAGAIN"
            | "CLUSTERDOWN"
            | "LOADING"
            | "BUSY"
            | "MISCONF"
            | "OOM"
            | "READONLY"
            | "MASTERDOWN"
    )
}

/// See the module.
pub(crate) struct Link<'s> {
    target: &'s Target,
    stop: &'s AtomicBool,
    connection: Option<Connection>,
    /// How many there were before.
    broken: u64,
}

struct Connection {
    stream: Stream,
    /// The database that is selected.
    db: u64,
    /// What was received from `at` on is yet to be read.
    received: Vec<u8>,
    at: usize,
}

/// Replies to requests.
pub(crate) struct Answers {
    /// One for each.
    pub(crate) replies: Vec<Value>,
    /// A connection broke, so that some of the requests may have been taken twice.
    pub(crate) repeated: bool,
}

impl<'s> Link<'s> {
    /// Connects.
    ///
    /// # Errors
    /// The server cannot be reached, or refuses the password.
    pub(crate) fn new(target: &'s Target, stop: &'s AtomicBool) -> Result<Link<'s>> {
        let connection = Some(Connection::new(target)?);
        Ok(Link {
            target,
            stop,
            connection,
            broken: 0,
        })
    }

    /// How often the connection had to be made again.
    pub(crate) fn broken(&self) -> u64 {
        self.broken
    }

    /// Has a database answer requests which may be repeated: that is done when the connection breaks.
    ///
    /// # Errors
    /// The server is away for too long, or has no such database.
    pub(crate) fn ask(&mut self, db: u64, requests: &[u8], count: usize) -> Result<Answers> {
        let mut patience = Patience::new(self.stop);
        let mut repeated = false;
        loop {
            match self.attempt(db, requests, count) {
                Ok(replies) => return Ok(Answers { replies, repeated }),
                Err(Failure::Refused(error)) => return Err(error),
                Err(Failure::Broken(error)) => {
                    repeated = true;
                    patience.wait(error)?;
                }
            }
        }
    }

    /// Sends requests that must not be repeated. False unless all succeeded.
    pub(crate) fn send_once(&mut self, requests: &[u8], count: usize) -> bool {
        let replies = self.ask_once(0, requests, count);
        replies.is_some_and(|replies| !replies.iter().any(|reply| matches!(reply, Value::Error(_))))
    }

    /// As [`Link::ask`], but `None` instead of a second attempt.
    pub(crate) fn ask_once(
        &mut self,
        db: u64,
        requests: &[u8],
        count: usize,
    ) -> Option<Vec<Value>> {
        self.attempt(db, requests, count).ok()
    }

    fn attempt(&mut self, db: u64, requests: &[u8], count: usize) -> Result<Vec<Value>, Failure> {
        let asked = self.connected().and_then(|connection| {
            connection.select(db)?;
            connection.exchange(requests, count)
        });
        if let Err(Failure::Broken(_)) = asked {
            self.connection = None;
            self.broken += 1;
        }
        asked
    }

    /// Asks for one thing.
    ///
    /// # Errors
    /// Those of [`Link::ask`], or the reply is one.
    pub(crate) fn call(&mut self, db: u64, args: &[&[u8]]) -> Result<Value> {
        let mut bytes = Vec::new();
        request(&mut bytes, args);
        let answers = self.ask(db, &bytes, 1)?;
        match answers.replies.into_iter().next() {
            Some(Value::Error(text)) => Err(refused(
                &self.target.to_string(),
                &String::from_utf8_lossy(args[0]),
                &text,
            )),
            Some(reply) => Ok(reply),
            None => unreachable!("there is a reply to each request"),
        }
    }

    fn connected(&mut self) -> Result<&mut Connection, Failure> {
        match &mut self.connection {
            Some(connection) => Ok(connection),
            none => {
                let connection = Connection::new(self.target).map_err(Failure::of_connecting)?;
                Ok(none.insert(connection))
            }
        }
    }
}

enum Failure {
    /// Another attempt would come to the same.
    Refused(anyhow::Error),
    /// Another connection may do better.
    Broken(anyhow::Error),
}

impl Failure {
    fn of_connecting(error: anyhow::Error) -> Failure {
        // A password that is wrong stays so; a server that starts, or is full, does not.
        let text = error.to_string();
        match ["NOAUTH", "WRONGPASS", "NOPERM"]
            .iter()
            .any(|word| text.contains(word))
        {
            true => Failure::Refused(error),
            false => Failure::Broken(error),
        }
    }
}

impl Connection {
    fn new(target: &Target) -> Result<Connection> {
        let stream = target.connect()?;
        stream.socket().set_read_timeout(Some(REPLY))?;
        stream.socket().set_write_timeout(Some(REPLY))?;
        Ok(Connection {
            stream,
            db: 0,
            received: Vec::new(),
            at: 0,
        })
    }

    fn select(&mut self, db: u64) -> Result<(), Failure> {
        if self.db == db {
            return Ok(());
        }
        let mut bytes = Vec::new();
        request(&mut bytes, &[b"SELECT", db.to_string().as_bytes()]);
        match self.exchange(&bytes, 1)?.first() {
            Some(Value::Error(text)) => Err(Failure::Refused(anyhow!("database {db}: {text}"))),
            _ => {
                self.db = db;
                Ok(())
            }
        }
    }

    fn exchange(&mut self, requests: &[u8], count: usize) -> Result<Vec<Value>, Failure> {
        let sent = self.stream.write_all(requests).map_err(anyhow::Error::from);
        let received = sent.and_then(|()| (0..count).map(|_| self.receive()).collect());
        let replies: Vec<Value> = received.map_err(Failure::Broken)?;
        match replies.first() {
            // It has just started.
            Some(Value::Error(text)) if text.starts_with("LOADING") => {
                Err(Failure::Broken(anyhow!("the server replied {text}")))
            }
            _ => Ok(replies),
        }
    }

    fn receive(&mut self) -> Result<Value> {
        loop {
            let decoded = Value::decode(&self.received[self.at..]);
            let decoded = decoded.context("the server does not speak RESP")?;
            if let Some((value, length)) = decoded {
                self.at += length;
                return Ok(value);
            }
            self.received.drain(..self.at);
            self.at = 0;
            let end = self.received.len();
            self.received.resize(end + PIECE_BYTES, 0);
            let read = self.stream.read(&mut self.received[end..]);
            self.received.truncate(end + *read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => bail!("the server closed the connection"),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error.into()),
                _ => {}
            }
        }
    }
}
