//! Loopback relays in front of peer ports, which give each pair of nodes a [`Link`], and can delay the links of one node further.

mod link;

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_send_buffer_size};

pub(super) use self::link::Link;
use self::link::Wire;
use crate::bench::cluster::Ports;
use crate::servers::free_port;

const CHUNK_BYTES: usize = 1 << 16;
const CHUNKS_IN_FLIGHT: usize = 4096;
/// A dialer that has not named itself within so many bytes is a client.
const HANDSHAKE_BYTES: usize = 4096;
/// On a link of limited bandwidth. The kernel doubles it, and would otherwise grow the buffers beyond those of the link.
const SOCKET_BUFFER_BYTES: usize = 2 * CHUNK_BYTES;

/// The sending and the receiving node. None is a client.
type Direction = [Option<usize>; 2];

/// They stop accepting when this is dropped.
pub(super) struct Relays(Arc<Links>);

struct Links {
    nodes: Vec<Ports>,
    link: Link,
    wires: Mutex<HashMap<Direction, Wire>>,
    /// The slow node, and the delay of each direction.
    slow: OnceLock<(usize, Duration)>,
    is_closed: AtomicBool,
}

impl Relays {
    /// Has each node advertise a relay.
    pub(super) fn start(nodes: &mut [Ports], link: Link) -> Result<Relays> {
        for node in &mut *nodes {
            node.advertised = free_port()?;
        }
        let relays = Relays(Arc::new(Links {
            nodes: nodes.to_vec(),
            link,
            wires: Mutex::default(),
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

    /// The most bytes that one direction of a link has carried since the last call.
    pub(super) fn take_busiest_bytes(&self) -> usize {
        let mut wires = self.0.wires.lock().expect("no relay panics");
        let counts = wires
            .values_mut()
            .map(|it| std::mem::take(&mut it.carried_bytes));
        counts.max().unwrap_or(0)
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
        let mut position = 0;
        thread::scope(|scope| {
            scope
                .spawn(|| self.forward(&dialed, accepted, |_| [Some(node), dialer.get().copied()]));
            self.forward(accepted, &dialed, |chunk| {
                if position < HANDSHAKE_BYTES
                    && dialer.get().is_none()
                    && let Some(named) = self.dialer(chunk, node)
                {
                    dialer.get_or_init(|| named);
                }
                position += chunk.len();
                [dialer.get().copied(), Some(node)]
            })
        })
    }

    /// Piccolo's handshake and etcd's request headers hold the dialer's advertised address.
    fn dialer(&self, chunk: &[u8], dialed: usize) -> Option<usize> {
        let text = String::from_utf8_lossy(chunk);
        let address = |node: usize| format!("127.0.0.1:{}", self.nodes[node].advertised);
        (0..self.nodes.len()).find(|&node| node != dialed && text.contains(&address(node)))
    }

    /// The time at which bytes that are sent now arrive.
    fn arrival(&self, direction: Direction, bytes: usize) -> Instant {
        let mut wires = self.wires.lock().expect("no relay panics");
        let arrival = wires
            .entry(direction)
            .or_default()
            .send(self.link, bytes, Instant::now());
        match self.slow.get() {
            Some(&(slow, delay)) if direction.contains(&Some(slow)) => arrival + delay,
            _ => arrival,
        }
    }

    fn forward(
        &self,
        mut from: &TcpStream,
        mut to: &TcpStream,
        mut direction: impl FnMut(&[u8]) -> Direction,
    ) -> io::Result<()> {
        to.set_nodelay(true)?;
        if self.link.bits_per_second.is_some() {
            set_socket_recv_buffer_size(from, SOCKET_BUFFER_BYTES)?;
            set_socket_send_buffer_size(to, SOCKET_BUFFER_BYTES)?;
        }
        let (acknowledger, delivered) = mpsc::channel();
        thread::scope(|scope| {
            let (sender, chunks) = mpsc::sync_channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT);
            scope.spawn(move || {
                chunks.iter().all(|(due, chunk)| {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    to.write_all(&chunk).is_ok() && acknowledger.send(chunk.len()).is_ok()
                })
            });
            let (mut buffer, mut in_flight) = (vec![0; CHUNK_BYTES], 0);
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                let chunk = buffer[..length].to_vec();
                let due = self.arrival(direction(&chunk), length);
                if sender.send((due, chunk)).is_err() {
                    break;
                }
                in_flight = in_flight + length - delivered.try_iter().sum::<usize>();
                while self.link.is_full(in_flight)
                    && let Ok(length) = delivered.recv()
                {
                    in_flight -= length;
                }
            }
        });
        to.shutdown(Shutdown::Both)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_the_bandwidth_and_deliver_everything_before_they_close() {
        let link = Link {
            round_trip: Duration::from_millis(10),
            bits_per_second: Some(160e6),
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut ports = [Ports::single(listener.local_addr().unwrap().port())];
        let relays = Relays::start(&mut ports, link).unwrap();
        let data = Vec::from_iter((0..=250).cycle().take(1_000_000));
        let start = Instant::now();
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    TcpStream::connect((Ipv4Addr::LOCALHOST, ports[0].advertised))?.write_all(&data)
                });
                scope.spawn(|| {
                    let (mut stream, mut received) = (listener.accept().unwrap().0, Vec::new());
                    stream.read_to_end(&mut received).unwrap();
                    assert!(received == data);
                });
            }
        });
        assert!(start.elapsed() >= Duration::from_millis(105));
        assert_eq!(relays.take_busiest_bytes(), 2 * data.len());
    }
}
