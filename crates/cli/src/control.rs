//! A connection to a server that asks and waits for each answer.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use resp::Value;
use resp::client::request;
use socket2::Socket;

use crate::stream::Stream;
use crate::url::{Scheme, Url};

/// How long connecting and each answer to a question may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest answer that is taken.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;

/// Makes a connection to the node that runs in this process.
pub type Connect = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

/// One server and the way to log in to it.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) tls: Option<tls::Client>,
    /// It is the source of an import, which the connection flags do not describe.
    pub(crate) is_source: bool,
    /// Its credentials may be meant for something else: it is used without them if it needs none.
    pub(crate) is_login_optional: bool,
}

/// A server, or several nodes of a cluster of which any will do.
#[derive(Clone)]
pub(crate) struct Target {
    endpoints: Vec<Endpoint>,
    /// The endpoint that answered last; it is tried first.
    current: Arc<AtomicUsize>,
    /// Reads get what the node has by itself, though it may be old.
    is_alone: bool,
    /// Replaces the addresses.
    in_process: Option<Connect>,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.current().url.address)
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Target {
    pub(crate) fn new(endpoints: Vec<Endpoint>) -> Target {
        assert!(!endpoints.is_empty(), "a target has an address");
        Target {
            endpoints,
            current: Arc::default(),
            is_alone: false,
            in_process: None,
        }
    }

    /// The node that runs in this process.
    pub(crate) fn in_process(connect: Connect) -> Target {
        let url = Url {
            address: "this node".to_owned(),
            ..Url::default()
        };
        let endpoint = Endpoint {
            url,
            tls: None,
            is_source: false,
            is_login_optional: false,
        };
        Target {
            in_process: Some(connect),
            ..Target::new(vec![endpoint])
        }
    }

    fn current(&self) -> &Endpoint {
        &self.endpoints[self.current.load(Ordering::Relaxed)]
    }

    /// Another server, with the same credentials and TLS options.
    pub(crate) fn at(&self, address: &str) -> Result<Target> {
        let url = Url::parse(address).map_err(|_| anyhow!("invalid server address `{address}`"))?;
        let mut endpoint = self.current().clone();
        endpoint.url.address = url.address;
        endpoint
            .url
            .scheme
            .take_if(|scheme| *scheme == Scheme::Unix);
        Ok(Target {
            is_alone: self.is_alone,
            ..Target::new(vec![endpoint])
        })
    }

    /// The same servers, without logging in.
    pub(crate) fn anonymous(mut self) -> Target {
        for endpoint in &mut self.endpoints {
            (endpoint.url.user, endpoint.url.password) = (None, None);
        }
        self
    }

    /// The same node, apart from its cluster: nobody else is asked about what is read there.
    pub(crate) fn alone(self) -> Target {
        Target {
            is_alone: true,
            ..self
        }
    }

    /// Whether it is asked for what it has by itself.
    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// A connection on which commands are accepted.
    pub(crate) fn connect(&self) -> Result<Stream> {
        Ok(Control::connect(self)?.stream)
    }
}

impl Endpoint {
    fn open(&self, in_process: Option<&Connect>) -> Result<Control> {
        let address = self.url.address.clone();
        let socket: Socket = match self.url.scheme {
            _ if let Some(connect) = in_process => connect()?.into(),
            Some(Scheme::Unix) => UnixStream::connect(&address)
                .with_context(|| format!("cannot connect to the socket {address}"))?
                .into(),
            _ => {
                let socket = self.dial()?;
                socket.set_nodelay(true)?;
                socket.into()
            }
        };
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let stream = match &self.tls {
            None => Stream::plaintext(socket),
            Some(client) => Stream::encrypted(socket, client.session(self.url.host())?)
                .map_err(|error| handshake_failure(&error))
                .with_context(|| format!("TLS handshake with {address} failed"))?,
        };
        Ok(Control {
            stream,
            address,
            is_source: self.is_source,
        })
    }

    fn dial(&self) -> Result<TcpStream> {
        let name = &self.url.address;
        let resolved = name
            .to_socket_addrs()
            .with_context(|| format!("cannot resolve `{name}`"))?;
        let mut outcome = None;
        for address in resolved {
            match TcpStream::connect_timeout(&address, TIMEOUT) {
                Ok(stream) => return Ok(stream),
                Err(error) => outcome = outcome.or(Some(error)),
            }
        }
        let error = outcome.with_context(|| format!("`{name}` resolves to no address"))?;
        let advice = match error.kind() {
            ErrorKind::ConnectionRefused if self.is_source => "nothing is listening there",
            ErrorKind::ConnectionRefused => {
                "nothing is listening there. Start a server (`piccolo`), or choose another one with --address"
            }
            ErrorKind::TimedOut => "no response. Check the address and firewalls",
            _ => "check the address",
        };
        Err(anyhow!(error).context(format!("cannot connect to {name}: {advice}")))
    }
}

fn handshake_failure(error: &io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => anyhow!(
            "no reply within {} s; is this the TLS port?",
            TIMEOUT.as_secs()
        ),
        _ if tls::is_not_tls(error) => {
            anyhow!("the server does not answer with TLS; is this the TLS port?")
        }
        _ => with_tls_advice(error),
    }
}

fn with_tls_advice(error: &io::Error) -> anyhow::Error {
    match tls::explain(error) {
        Some(reason) => anyhow!(
            "{reason} (see --cacert, --sni, --cert and --key; for the source of an import, --source-cacert and so on)"
        ),
        None => anyhow!("{error}"),
    }
}

/// A connection for questions.
pub(crate) struct Control {
    stream: Stream,
    address: String,
    is_source: bool,
}

impl Control {
    /// Connects to the first endpoint that answers, and logs in.
    pub(crate) fn connect(target: &Target) -> Result<Control> {
        let (first, count) = (
            target.current.load(Ordering::Relaxed),
            target.endpoints.len(),
        );
        let mut failures = Vec::new();
        for index in (first..count).chain(0..first) {
            let connected = Control::log_in(target, &target.endpoints[index]);
            if count == 1 {
                return connected;
            }
            match connected.and_then(Control::probe) {
                Ok(control) => {
                    target.current.store(index, Ordering::Relaxed);
                    return Ok(control);
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        bail!(
            "none of the {count} addresses can be used:\n  {}",
            failures.join("\n  ")
        )
    }

    /// Fails for a node that accepts connections but hangs or is loading.
    fn probe(mut self) -> Result<Control> {
        match self.exchange(&[b"PING"])? {
            Value::Error(text)
                if !["NOPERM", "NOAUTH", "BUSY"]
                    .iter()
                    .any(|code| text.starts_with(code)) =>
            {
                bail!("{}: {text}", self.address)
            }
            _ => Ok(self),
        }
    }

    fn log_in(target: &Target, endpoint: &Endpoint) -> Result<Control> {
        let mut control = endpoint.open(target.in_process.as_ref())?;
        let (user, password) = (
            endpoint.url.user.as_deref(),
            endpoint.url.password.as_deref(),
        );
        let attempts = [
            password.map(|password| (user, password)),
            user.filter(|_| endpoint.url.is_user_ambiguous)
                .map(|word| (None, word)),
            // A `nopass` user accepts any password.
            user.filter(|_| password.is_none())
                .map(|user| (Some(user), "")),
        ];
        let mut refusal = None;
        for (user, password) in attempts.into_iter().flatten() {
            let words = ["AUTH"].into_iter().chain(user).chain([password]);
            let Value::Error(text) =
                control.exchange(&words.map(str::as_bytes).collect::<Vec<_>>())?
            else {
                refusal = None;
                break;
            };
            refusal = Some(text);
        }
        if let Some(text) = refusal
            && !(endpoint.is_login_optional
                && matches!(control.exchange(&[b"PING"])?, Value::Simple(_)))
        {
            return Err(control.refused("AUTH", &text));
        }
        if target.is_alone {
            control.call(&[b"READONLY"])?;
        }
        Ok(control)
    }

    fn refused(&self, command: &str, text: &str) -> anyhow::Error {
        match self.is_source && (text.starts_with("NOAUTH") || text.starts_with("WRONGPASS")) {
            true => anyhow!(
                "{} refuses {command}: {text} (put the credentials in the URL, redis://USER:PASSWORD@HOST:PORT, with %40 \
                 for @ and %2F for /, or the password in REDISCLI_AUTH)",
                self.address
            ),
            false => refused(&self.address, command, text),
        }
    }

    /// For a protocol other than requests and replies.
    pub(crate) fn into_stream(self) -> Stream {
        self.stream
    }

    /// True if the server is on this machine.
    pub(crate) fn is_local(&self) -> Result<bool> {
        let address = self.stream.socket().peer_addr()?.as_socket();
        Ok(address.is_none_or(|address| address.ip().is_loopback()))
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    /// The connection fails, or the reply is an error: then with what can be done about it.
    pub(crate) fn call(&mut self, args: &[&[u8]]) -> Result<Value> {
        match self.exchange(args)? {
            Value::Error(text) => {
                let command = String::from_utf8_lossy(args[0]);
                Err(self.refused(&command, &text))
            }
            reply => Ok(reply),
        }
    }

    /// The same, but an error that is replied is a reply.
    ///
    /// # Errors
    /// The connection fails.
    pub(crate) fn exchange(&mut self, args: &[&[u8]]) -> Result<Value> {
        let exchanged = self.send_and_receive(args);
        exchanged
            .with_context(|| format!("{} to {}", String::from_utf8_lossy(args[0]), self.address))
    }

    fn send_and_receive(&mut self, args: &[&[u8]]) -> Result<Value> {
        let mut bytes = Vec::new();
        request(&mut bytes, args);
        // As an `io::Error`, a broken pipe would be taken for one of standard output, which is no failure.
        let sent = self.stream.write_all(&bytes);
        sent.map_err(|error| anyhow!("connection lost: {error}"))?;
        let mut answer = Vec::new();
        let mut piece = [0; 16 * 1024];
        loop {
            let decoded = Value::decode(&answer);
            if let Some((value, length)) = decoded.context("the server does not speak RESP")? {
                if length < answer.len() {
                    bail!("the server sent more replies than requests");
                }
                return Ok(value);
            }
            if answer.len() > MAX_ANSWER_BYTES {
                bail!("the reply is longer than {} MiB", MAX_ANSWER_BYTES >> 20);
            }
            match self.stream.read(&mut piece) {
                Ok(0) => bail!(
                    "the server closed the connection; if this is the peer port, use the client port instead"
                ),
                Ok(length) => answer.extend_from_slice(&piece[..length]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
                {
                    bail!("no reply within {} s", TIMEOUT.as_secs())
                }
                Err(error) => return Err(with_tls_advice(&error)),
            }
        }
    }

    /// The fields of a section of INFO; none where the server has no such section.
    pub(crate) fn info(&mut self, section: &str) -> Result<HashMap<String, String>> {
        let reply = self.call(&[b"INFO", section.as_bytes()])?;
        let text = match &reply {
            Value::Bulk(bytes) => String::from_utf8_lossy(bytes),
            Value::Verbatim { text, .. } => text.as_str().into(),
            _ => "".into(),
        };
        Ok(fields(&text))
    }
}

/// The `name:value` lines of INFO.
pub(crate) fn fields(text: &str) -> HashMap<String, String> {
    text.lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_owned(), value.trim_end().to_owned()))
        .collect()
}

/// An error reply, for people.
pub(crate) fn refused(address: &str, command: &str, text: &str) -> anyhow::Error {
    let advice = advice(text).map_or(String::new(), |advice| format!(" ({advice})"));
    anyhow!("{address} refuses {command}: {text}{advice}")
}

/// What to do about an error reply.
fn advice(error: &str) -> Option<&'static str> {
    Some(match error.split(' ').next()? {
        "NOAUTH" => "give the password with --password",
        "WRONGPASS" => "check --password and --user",
        "CLUSTERDOWN" => "the cluster is down: see `piccolo status` and the node's log",
        "LOADING" => "the server is still loading its data: try again later",
        "MOVED" | "ASK" => "this command does not follow Redis Cluster redirects",
        "READONLY" => "the server is a replica: connect to its primary",
        "OOM" => "raise its maxmemory, or choose fewer --keys",
        "MISCONF" => "it cannot write to its disk: see its log",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_is_read_line_by_line() {
        let info =
            fields("# Server\r\nredis_version:7.0.15\r\nexecutable:/a:b\r\n\r\nprocess_id:12\r\n");
        assert_eq!(info["redis_version"], "7.0.15");
        assert_eq!(info["executable"], "/a:b");
        assert_eq!(info.len(), 3);
    }

    #[test]
    fn errors_come_with_advice() {
        assert!(
            advice("NOAUTH Authentication required.")
                .unwrap()
                .contains("--password")
        );
        assert!(
            advice("CLUSTERDOWN The cluster is down")
                .unwrap()
                .contains("piccolo status")
        );
        assert_eq!(advice("ERR unknown command"), None);
        assert_eq!(advice(""), None);
    }
}
