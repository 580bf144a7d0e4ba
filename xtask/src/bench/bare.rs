//! A server that does nothing: each command is answered with `+OK`, whatever it says.
//!
//! What it reaches is what any server could reach with this load generator on this machine. A target above that says more
//! about the machine than about who misses it.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::event::{Timespec, epoll};

/// One thread that serves all connections, as Redis has. It ends with its handle.
pub(super) struct Bare {
    address: SocketAddr,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

const REPLY: &[u8] = b"+OK\r\n";
/// The largest batch of commands that is read at once, and the replies to one that is all commands.
const INPUT_BYTES: usize = 64 << 10;
/// So often it looks whether it is to end.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The key of the listener; those of connections are their places in a list.
const LISTENER: u64 = u64::MAX;

impl Bare {
    /// Serves at a free port of the loopback.
    ///
    /// # Errors
    /// The system does not let it.
    pub(super) fn start() -> Result<Bare> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let is_over = Arc::new(AtomicBool::new(false));
        let thread = thread::Builder::new().name("bare".into()).spawn({
            let is_over = Arc::clone(&is_over);
            move || {
                if let Err(error) = serve(&listener, &is_over) {
                    eprintln!("the server that does nothing ended: {error}");
                }
            }
        });
        Ok(Bare {
            address,
            is_over,
            thread: Some(thread.context("cannot start a thread")?),
        })
    }

    pub(super) fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Bare {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            eprintln!("the server that does nothing panicked");
        }
    }
}

fn serve(listener: &TcpListener, is_over: &AtomicBool) -> io::Result<()> {
    let watched = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let watch = |what: &dyn AsFd, key: u64| {
        let data = epoll::EventData::new_u64(key);
        epoll::add(&watched, what.as_fd(), data, epoll::EventFlags::IN)
    };
    watch(listener, LISTENER)?;
    let look_every = Timespec::try_from(LOOK_EVERY).expect("it is short");
    let mut connections: Vec<Option<TcpStream>> = Vec::new();
    let mut events = Vec::with_capacity(1024);
    let mut input = vec![0; INPUT_BYTES];
    let replies = REPLY.repeat(INPUT_BYTES);
    while !is_over.load(Ordering::Relaxed) {
        let buffer = rustix::buffer::spare_capacity(&mut events);
        match epoll::wait(&watched, buffer, Some(&look_every)) {
            Err(rustix::io::Errno::INTR) => continue,
            outcome => outcome?,
        };
        for event in events.drain(..) {
            if event.data.u64() == LISTENER {
                let (stream, _) = listener.accept()?;
                stream.set_nodelay(true)?;
                watch(&stream, connections.len() as u64)?;
                connections.push(Some(stream));
                continue;
            }
            let connection = &mut connections[event.data.u64() as usize];
            let Some(stream) = connection else { continue };
            // Whoever hangs up, in whatever way, is forgotten.
            let read = stream.read(&mut input).unwrap_or(0);
            let commands = count_commands(&input[..read]);
            if read == 0
                || stream
                    .write_all(&replies[..commands * REPLY.len()])
                    .is_err()
            {
                *connection = None;
            }
        }
    }
    Ok(())
}

/// Each command begins with a `*` and a number, which the load has nowhere else. What is sent together is short enough to
/// come in one piece.
fn count_commands(input: &[u8]) -> usize {
    let begins = |pair: &&[u8]| pair[0] == b'*' && pair[1].is_ascii_digit();
    input.windows(2).filter(begins).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_its_answer() {
        let bare = Bare::start().unwrap();
        let mut stream = TcpStream::connect(bare.address()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        stream
            .write_all(b"*1\r\n$4\r\nPING\r\n*2\r\n$4\r\nINCR\r\n$1\r\n*\r\n")
            .unwrap();
        let mut replies = [0; 2 * REPLY.len()];
        stream.read_exact(&mut replies).unwrap();
        assert_eq!(&replies, b"+OK\r\n+OK\r\n");
    }
}
