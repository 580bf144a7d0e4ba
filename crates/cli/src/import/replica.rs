//! One replication connection. Its thread stores what the source sends and acknowledges what the target has committed.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Seek, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use resp::Value;
use resp::client::request;

use super::position::Offset;
use super::psync::{self, Reply};
use super::spool::Spool;
use crate::control::{Control, Target};
use crate::link::may_pass;
use crate::stream::Stream;

/// A source pings its replicas every 10 s by default.
const SILENCE: Duration = Duration::from_secs(60);
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a new offset is acknowledged, which is what `WAIT` on the source waits for.
const POLL: Duration = Duration::from_millis(20);
const BUFFER_BYTES: usize = 256 << 10;

/// What becomes of a connection: one of the first two, if any, and then one of the others.
pub(super) enum Event {
    /// The stream continues from the requested offset, under this replication id.
    Continued(String),
    /// The stream continues after this validated snapshot.
    Snapshot(File, Offset),
    /// Another connection may succeed.
    Lost(anyhow::Error),
    /// The source does not allow replication.
    Refused(anyhow::Error),
}

/// Dropping it ends the thread.
pub(super) struct Replica {
    pub(super) events: Receiver<Event>,
    pub(super) shared: Arc<Shared>,
}

#[derive(Default)]
pub(super) struct Shared {
    pub(super) spool: Spool,
    /// The offset that the target has committed; 0 until the snapshot is loaded.
    pub(super) committed: AtomicU64,
}

impl Replica {
    /// Asks for the stream after `from`, or for a snapshot. The calling thread is unparked when something arrives.
    pub(super) fn attach(source: Target, from: Option<Offset>) -> Replica {
        let (sender, events) = mpsc::channel();
        let (shared, reader) = (Arc::<Shared>::default(), thread::current());
        let replica = Replica {
            events,
            shared: Arc::clone(&shared),
        };
        thread::spawn(move || {
            let ended = handshake(&source, from, &sender).and_then(|input| match input {
                Some(input) => receive(input, &shared, &reader),
                None => Ok(()),
            });
            if let Err(error) = ended {
                sender.send(Event::Lost(error)).ok();
            }
        });
        replica
    }
}

fn send(stream: &mut Stream, words: &[&str]) -> io::Result<()> {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let mut bytes = Vec::new();
    request(&mut bytes, &words);
    stream.write_all(&bytes)
}

/// Returns the connection at the start of the stream, unless the source refuses.
fn handshake(
    source: &Target,
    from: Option<Offset>,
    events: &Sender<Event>,
) -> Result<Option<BufReader<Stream>>> {
    let refuse = |command: &str, text: &str| {
        if may_pass(text) || text.starts_with("NOMASTERLINK") {
            bail!("it replied {text}");
        }
        let error = anyhow!(
            "{source} does not allow replication ({command}: {text}). --follow needs a user with +psync +replconf \
             +info, and many managed services block these. The alternative: stop the writers, run `piccolo import` \
             with the same URL and without --follow, or import an RDB backup; then compare with --verify"
        );
        events.send(Event::Refused(error)).ok();
        Ok(None)
    };
    let mut control = Control::connect(source)?;
    control.exchange(&[b"CLIENT", b"SETNAME", b"piccolo-import"])?;
    // Valkey sends its newer encodings only to replicas that announce a version; other servers reject the option.
    control.exchange(&[b"REPLCONF", b"version", b"9.1.0"])?;
    let capabilities: [&[u8]; 5] = [b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"];
    if let Value::Error(text) = control.exchange(&capabilities)? {
        return refuse("REPLCONF", &text);
    }
    let mut input = BufReader::with_capacity(BUFFER_BYTES, control.into_stream());
    input.get_ref().socket().set_read_timeout(Some(SILENCE))?;
    match &from {
        Some(from) => send(
            input.get_mut(),
            &["PSYNC", &from.id, &(from.offset + 1).to_string()],
        )?,
        None => send(input.get_mut(), &["PSYNC", "?", "-1"])?,
    }
    let event = match psync::reply(&mut input)? {
        Reply::Refused(text) => return refuse("PSYNC", &text),
        Reply::Continue(id) => {
            let from = from.context("it continues a stream that was not requested")?;
            Event::Continued(id.unwrap_or(from.id))
        }
        Reply::Full(id, offset) => {
            let file =
                tempfile::tempfile().context("cannot create a temporary file (see TMPDIR)")?;
            let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
            let db =
                psync::snapshot(&mut input, &mut out).context("cannot receive the snapshot")?;
            let mut file = out.into_inner()?;
            file.rewind()?;
            Event::Snapshot(file, Offset { id, offset, db })
        }
    };
    Ok(events.send(event).ok().map(|()| input))
}

fn receive(
    mut input: BufReader<Stream>,
    shared: &Arc<Shared>,
    reader: &thread::Thread,
) -> Result<()> {
    input.get_ref().socket().set_read_timeout(Some(POLL))?;
    let mut buffer = vec![0; BUFFER_BYTES];
    let (mut received_at, mut acknowledged) = (Instant::now(), None::<(u64, Instant)>);
    while Arc::strong_count(shared) > 1 {
        // After a diskless transfer, the source starts the stream only on an acknowledgement.
        let committed = shared.committed.load(Ordering::Relaxed);
        if acknowledged
            .is_none_or(|(offset, at)| offset != committed || at.elapsed() > ACK_INTERVAL)
        {
            send(
                input.get_mut(),
                &["REPLCONF", "ACK", &committed.to_string()],
            )?;
            acknowledged = Some((committed, Instant::now()));
        }
        if shared.spool.is_full() {
            thread::sleep(POLL);
            received_at = Instant::now();
            continue;
        }
        match input.read(&mut buffer) {
            Ok(0) => bail!("it closed the connection"),
            Ok(length) => {
                let stored = shared.spool.write(&buffer[..length]);
                stored.context("cannot write a temporary file (see TMPDIR)")?;
                received_at = Instant::now();
                reader.unpark();
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => ensure!(
                    received_at.elapsed() < SILENCE,
                    "it sent nothing for {} s",
                    SILENCE.as_secs()
                ),
                _ => return Err(error.into()),
            },
        }
    }
    Ok(())
}
