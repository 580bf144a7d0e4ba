//! Clients of Piccolo or etcd, each with one request in flight.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::ask::Connection;

pub(super) const CLIENTS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(super) enum Request {
    Resp(&'static str),
    /// Through etcd's JSON gateway.
    EtcdPut,
}

impl Request {
    /// Repeats it on a new connection until it fails, or `on_success` returns false.
    fn repeat(self, port: u16, on_success: impl Fn() -> bool) -> Result<()> {
        let mut send: Box<dyn FnMut() -> Result<()>> = match self {
            Request::Resp(command) => {
                let mut connection = Connection::open(port, TIMEOUT)?;
                Box::new(move || connection.ask_all(&[command.to_owned()]))
            }
            Request::EtcdPut => {
                let mut stream = BufReader::new(TcpStream::connect((Ipv4Addr::LOCALHOST, port))?);
                stream.get_ref().set_read_timeout(Some(TIMEOUT))?;
                Box::new(move || put(&mut stream))
            }
        };
        while send().map(|()| on_success())? {}
        Ok(())
    }

    /// The time until a new request succeeds. They overlap, so that one that is lost does not delay the next.
    pub(super) fn first_success(self, ports: &[u16], limit: Duration) -> Option<Duration> {
        let (start, (sender, times)) = (Instant::now(), mpsc::channel());
        let mut attempts = ports.iter().cycle().take_while(|_| start.elapsed() < limit);
        attempts.find_map(|&port| {
            let sender = sender.clone();
            thread::spawn(move || {
                self.repeat(port, || false)
                    .map(|()| sender.send(start.elapsed()))
            });
            times.recv_timeout(RETRY).ok()
        })
    }
}

fn put(stream: &mut BufReader<TcpStream>) -> Result<()> {
    let body = r#"{"key":"a2V5","value":"dmFsdWU="}"#;
    let request = format!(
        "POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.get_mut().write_all(request.as_bytes())?;
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    ensure!(head.starts_with("HTTP/1.1 200"), "{head}");
    let length = head
        .lines()
        .find_map(|it| it.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.context("no Content-Length")?.parse::<u16>()?.into()];
    Ok(stream.read_exact(&mut body)?)
}

/// Clients that run until this is dropped.
#[derive(Default)]
pub(super) struct Load {
    successes: Arc<AtomicU64>,
    has_ended: Arc<AtomicBool>,
}

impl Load {
    pub(super) fn start(request: Request, ports: &[u16]) -> Load {
        let load = Load::default();
        for &port in ports.iter().cycle().take(CLIENTS) {
            let (successes, has_ended) = (Arc::clone(&load.successes), Arc::clone(&load.has_ended));
            thread::spawn(move || {
                let goes_on = || !has_ended.load(Ordering::Relaxed);
                let count = || {
                    successes.fetch_add(1, Ordering::Relaxed);
                    goes_on()
                };
                while goes_on() && request.repeat(port, count).is_err() {
                    thread::sleep(RETRY);
                }
            });
        }
        load
    }

    /// Successes per second during the next `window`.
    pub(super) fn rate(&self, window: Duration) -> f64 {
        let (start, before) = (Instant::now(), self.successes.load(Ordering::Relaxed));
        thread::sleep(window);
        (self.successes.load(Ordering::Relaxed) - before) as f64 / start.elapsed().as_secs_f64()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }
}
