//! Clients of all nodes of some clusters on one epoll, each with one request in flight. They count the CPU time of each node.

use std::io::{Read, Write};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::event::{Timespec, epoll};

use super::super::cluster::Cluster;
use super::super::table::median;
use super::routes::Primary;

/// The digits of a key's number.
const DIGITS: &[u8] = b"############";
/// The number of values that `?` takes.
const QUEUES: u64 = 9;
/// How often a run asks whether it is over.
const TICK: Duration = Duration::from_millis(10);
/// A cluster that sends no reply for so long hangs.
const SILENCE: Duration = Duration::from_secs(60);

/// Commands that are sent together. Each [`DIGITS`] becomes a key's number, and all `?` become one digit.
pub(super) struct Request {
    bytes: Vec<u8>,
    commands: u64,
    numbers_at: Vec<usize>,
    digits_at: Vec<usize>,
    keys: u64,
    is_zipf: bool,
    random: u64,
}

impl Request {
    /// The words of a command are separated by spaces.
    pub(super) fn new(commands: &[String], keys: u64, is_zipf: bool) -> Request {
        let mut bytes = Vec::new();
        for command in commands {
            bytes.extend(format!("*{}\r\n", command.split(' ').count()).bytes());
            for word in command.split(' ') {
                bytes.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
            }
        }
        let find = |mark: &[u8]| {
            let starts = 0..bytes.len();
            starts.filter(|at| bytes[*at..].starts_with(mark)).collect()
        };
        Request {
            commands: commands.len() as u64,
            numbers_at: find(DIGITS),
            digits_at: find(b"?"),
            bytes,
            keys,
            is_zipf,
            random: 1,
        }
    }

    /// Zipf's law in its continuous form: the first `k` numbers get `ln(k + 1) / ln(bound + 1)` of the draws.
    fn below(&mut self, bound: u64) -> u64 {
        // Knuth's MMIX generator, whose upper bits are good.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = self.random.wrapping_add(1_442_695_040_888_963_407);
        let uniform = (self.random >> 12) as f64 / (1_u64 << 52) as f64;
        if self.is_zipf {
            ((bound + 1) as f64).powf(uniform) as u64 - 1
        } else {
            (bound as f64 * uniform) as u64
        }
    }

    /// Draws its keys from those with these numbers, or from all.
    fn next(&mut self, among: Option<&[u64]>) -> &[u8] {
        for index in 0..self.numbers_at.len() {
            let at = self.numbers_at[index];
            let mut number = match among {
                Some(keys) => keys[self.below(keys.len() as u64) as usize],
                None => self.below(self.keys),
            };
            for digit in self.bytes[at..at + DIGITS.len()].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
        let digit = b'0' + self.below(QUEUES) as u8;
        for at in &self.digits_at {
            self.bytes[*at] = digit;
        }
        &self.bytes
    }

    /// Whether it repeats one command with one key, as cluster clients send them.
    pub(super) fn is_routable(&self) -> bool {
        self.numbers_at.len() as u64 == self.commands
    }
}

/// What clients connect to.
#[derive(Clone, Copy)]
pub(super) struct Servers<'a> {
    pub(super) clusters: &'a [Cluster],
    /// With these, each client uses one primary and its keys. Otherwise it uses any node and all keys.
    pub(super) primaries: Option<&'a [Primary]>,
}

impl<'a> Servers<'a> {
    pub(super) fn of(cluster: &Cluster) -> Servers<'_> {
        Servers {
            clusters: std::slice::from_ref(cluster),
            primaries: None,
        }
    }

    /// The port of each client in turn, and the numbers of its keys if it has only some.
    fn ports(self) -> Vec<(u16, Option<&'a [u64]>)> {
        let nodes = self.clusters.iter().flat_map(|it| &it.nodes);
        match self.primaries {
            Some(all) => all.iter().map(|it| (it.port, Some(&it.keys[..]))).collect(),
            None => nodes.map(|node| (node.port, None)).collect(),
        }
    }

    fn cpu_seconds(self) -> Result<Vec<f64>> {
        let all = self.clusters.iter().map(Cluster::cpu_seconds);
        Ok(all.collect::<Result<Vec<_>>>()?.concat())
    }
}

/// What was measured in one round.
pub(super) struct Round {
    /// A pipeline counts once for each of its commands.
    pub(super) requests: f64,
    pub(super) seconds: f64,
    /// Of each node.
    pub(super) cpu_seconds: Vec<f64>,
    /// The median, in seconds.
    pub(super) latency: f64,
}

struct Client<'a> {
    stream: TcpStream,
    keys: Option<&'a [u64]>,
    /// Replies still to come, counting the elements of arrays.
    awaited: u64,
    received: Vec<u8>,
    sent_at: Instant,
}

impl Client<'_> {
    /// A request is small enough for an empty socket, so this does not block.
    fn send(&mut self, request: &mut Request) -> Result<()> {
        (self.sent_at, self.awaited) = (Instant::now(), request.commands);
        Ok(self.stream.write_all(request.next(self.keys))?)
    }
}

/// Clients that send one kind of request.
pub(super) struct Clients<'a> {
    servers: Servers<'a>,
    request: &'a mut Request,
    poll: rustix::fd::OwnedFd,
    clients: Vec<Client<'a>>,
}

impl<'a> Clients<'a> {
    /// Connects to the nodes in turn, and sends the first requests.
    pub(super) fn start(
        servers: Servers<'a>,
        count: usize,
        request: &'a mut Request,
    ) -> Result<Clients<'a>> {
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut clients = Vec::new();
        for &(port, keys) in servers.ports().iter().cycle().take(count) {
            let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
            stream.set_nodelay(true)?;
            let index = epoll::EventData::new_u64(clients.len() as u64);
            epoll::add(&poll, &stream, index, epoll::EventFlags::IN)?;
            clients.push(Client {
                stream,
                keys,
                awaited: 0,
                received: Vec::new(),
                sent_at: Instant::now(),
            });
        }
        for client in &mut clients {
            client.send(request)?;
        }
        Ok(Clients {
            servers,
            request,
            poll,
            clients,
        })
    }

    /// Warms up, measures for so long, and awaits the last replies.
    pub(super) fn measure(mut self, seconds: f64) -> Result<Round> {
        let warm_up = (seconds / 4.0).min(0.5);
        self.run_while(|elapsed| elapsed < warm_up)?;
        let (before, start) = (self.servers.cpu_seconds()?, Instant::now());
        let latencies = self.run_while(|elapsed| elapsed < seconds)?;
        let after = self.servers.cpu_seconds()?;
        let round = Round {
            requests: (latencies.len() as u64 * self.request.commands) as f64,
            seconds: start.elapsed().as_secs_f64(),
            cpu_seconds: after.iter().zip(before).map(|(a, b)| a - b).collect(),
            latency: median(&latencies).unwrap_or(f64::INFINITY),
        };
        self.finish()?;
        Ok(round)
    }

    /// Keeps all clients busy while the condition holds for the seconds elapsed. Returns the latencies.
    pub(super) fn run_while(&mut self, holds: impl Fn(f64) -> bool) -> Result<Vec<f64>> {
        let (start, mut latencies) = (Instant::now(), Vec::new());
        while holds(start.elapsed().as_secs_f64()) {
            self.receive(|client, request| {
                latencies.push(client.sent_at.elapsed().as_secs_f64());
                client.send(request)
            })?;
        }
        Ok(latencies)
    }

    /// Awaits the requests in flight, because the slowest are the likeliest to fail.
    pub(super) fn finish(mut self) -> Result<()> {
        while let Some(client) = self.clients.iter().find(|client| client.awaited > 0) {
            let waited = client.sent_at.elapsed();
            ensure!(waited < SILENCE, "no reply within {waited:.0?}");
            self.receive(|_, _| Ok(()))?;
        }
        Ok(())
    }

    fn receive(
        &mut self,
        mut answered: impl FnMut(&mut Client<'a>, &mut Request) -> Result<()>,
    ) -> Result<()> {
        let (mut events, mut buffer) = ([MaybeUninit::uninit(); 512], [0; 4096]);
        let tick = Timespec::try_from(TICK)?;
        let (events, _) = epoll::wait(&self.poll, &mut events, Some(&tick))?;
        for event in events {
            let client = &mut self.clients[event.data.u64() as usize];
            let length = client.stream.read(&mut buffer)?;
            ensure!(length > 0, "a node closed a connection");
            client.received.extend_from_slice(&buffer[..length]);
            let counted = count(&client.received, &mut client.awaited)?;
            client.received.drain(..counted);
            if client.awaited == 0 {
                answered(client, self.request)?;
            }
        }
        Ok(())
    }
}

/// Subtracts the complete replies from `awaited`, and returns their length. An error or a nil, also in an array, is an error.
fn count(bytes: &[u8], awaited: &mut u64) -> Result<usize> {
    let mut start = 0;
    while let Some(end) = bytes[start..].iter().position(|byte| *byte == b'\n') {
        let line = bytes[start..start + end].trim_ascii_end();
        let mut next = start + end + 1;
        let number = |digits: &[u8]| {
            let digits = digits.iter();
            digits.fold(0, |sum, digit| 10 * sum + usize::from(digit - b'0'))
        };
        match line {
            [b'+' | b':', ..] => {}
            [b'$', b'0'..=b'9', ..] => next += number(&line[1..]) + 2,
            [b'*', b'0'..=b'9', ..] => *awaited += number(&line[1..]) as u64,
            _ => bail!("a request got the reply {}", line.escape_ascii()),
        }
        if next > bytes.len() {
            break;
        }
        *awaited = awaited.checked_sub(1).context("a reply to no request")?;
        start = next;
    }
    Ok(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_may_arrive_in_pieces_and_none_may_be_an_error() {
        let replies = b"+OK\r\n*2\r\n:1\r\n$2\r\n\r\n\r\n";
        for cut in 0..replies.len() {
            let mut awaited = 2;
            let counted = count(&replies[..cut], &mut awaited).unwrap();
            assert!(awaited > 0);
            count(&replies[counted..], &mut awaited).unwrap();
            assert_eq!(awaited, 0);
        }
        for reply in ["-TRYAGAIN\r\n", "$-1\r\n", "*-1\r\n", "*1\r\n-ERR\r\n"] {
            assert!(count(reply.as_bytes(), &mut 1).is_err(), "{reply}");
        }
    }

    #[test]
    fn keys_are_uniform_or_follow_zipfs_law() {
        for (is_zipf, expected) in [(false, 270), (true, 10_000)] {
            let mut request = Request::new(&["GET ############".to_owned()], 999, is_zipf);
            let first_nine = b"*2\r\n$3\r\nGET\r\n$12\r\n000000000009".as_slice();
            let draws = (0..30_000)
                .filter(|_| request.next(None) < first_nine)
                .count();
            assert!(draws.abs_diff(expected) < expected / 5, "{draws}");
        }
    }
}
