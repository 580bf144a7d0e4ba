//! Loopback relays in front of peer ports, which delay all links of one node.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::bench::cluster::Ports;
use crate::servers::free_port;

const CHUNK_BYTES: usize = 1 << 16;
const CHUNKS_IN_FLIGHT: usize = 4096;

/// They stop accepting when this is dropped.
pub(super) struct Relays(Arc<Links>);

struct Links {
    nodes: Vec<Ports>,
    /// The slow node, and the delay of each direction.
    slow: OnceLock<(usize, Duration)>,
    is_closed: AtomicBool,
}

impl Relays {
    /// Has each node advertise a relay.
    pub(super) fn start(nodes: &mut [Ports]) -> Result<Relays> {
        for node in &mut *nodes {
            node.advertised = free_port()?;
        }
        let relays = Relays(Arc::new(Links {
            nodes: nodes.to_vec(),
            slow: OnceLock::new(),
            is_closed: AtomicBool::new(false),
        }));
        for (node, ports) in nodes.iter().enumerate() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, ports.advertised))?;
            let links = Arc::clone(&relays.0);
            thread::spawn(move || {
                while let Ok((stream, _)) = listener.accept()
                    && !links.is_closed.load(Ordering::Relaxed)
                {
                    let links = Arc::clone(&links);
                    thread::spawn(move || links.relay(&stream, node));
                }
            });
        }
        Ok(relays)
    }

    pub(super) fn delay(&self, node: usize, round_trip: Duration) {
        self.0.slow.get_or_init(|| (node, round_trip / 2));
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::Relaxed);
        for node in &self.0.nodes {
            drop(TcpStream::connect((Ipv4Addr::LOCALHOST, node.advertised)));
        }
    }
}

impl Links {
    fn relay(&self, accepted: &TcpStream, node: usize) -> io::Result<()> {
        let dialed = TcpStream::connect((Ipv4Addr::LOCALHOST, self.nodes[node].peer))?;
        let dialer = OnceLock::new();
        let delay = || match self.slow.get() {
            Some((slow, delay)) if *slow == node || Some(slow) == dialer.get() => *delay,
            _ => Duration::ZERO,
        };
        thread::scope(|scope| {
            scope.spawn(|| forward(&dialed, accepted, |_| delay()));
            forward(accepted, &dialed, |chunk| {
                if dialer.get().is_none()
                    && let Some(named) = self.dialer(chunk, node)
                {
                    dialer.get_or_init(|| named);
                }
                delay()
            })
        })
    }

    /// Piccolo's handshake and etcd's request headers hold the dialer's advertised address.
    fn dialer(&self, chunk: &[u8], dialed: usize) -> Option<usize> {
        let text = String::from_utf8_lossy(chunk);
        let address = |node: usize| format!("127.0.0.1:{}", self.nodes[node].advertised);
        (0..self.nodes.len()).find(|&node| node != dialed && text.contains(&address(node)))
    }
}

fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    delay: impl Fn(&[u8]) -> Duration,
) -> io::Result<()> {
    to.set_nodelay(true)?;
    thread::scope(|scope| {
        let (sender, chunks) = mpsc::sync_channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT);
        scope.spawn(move || {
            chunks.iter().try_for_each(|(due, chunk)| {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                to.write_all(&chunk)
            })
        });
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let chunk = buffer[..length].to_vec();
            if sender
                .send((Instant::now() + delay(&chunk), chunk))
                .is_err()
            {
                break;
            }
        }
    });
    to.shutdown(Shutdown::Both)
}
