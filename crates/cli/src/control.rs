//! A connection to a server that asks and waits for each answer.

use std::collections::HashMap;
use std::fmt;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use resp::Value;
use resp::client::request;

/// How long connecting and each answer to a question may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest answer that is taken.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;

/// Where a server is.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    address: String,
    resolved: Vec<SocketAddr>,
    user: Option<String>,
    password: Option<String>,
    /// Reads get what the node has by itself, though it may be old.
    is_alone: bool,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Target {
    pub(crate) fn new(address: &str, password: Option<&str>) -> Result<Target> {
        let resolved: Vec<_> = address
            .to_socket_addrs()
            .with_context(|| format!("invalid server address `{address}`: expected HOST:PORT"))?
            .collect();
        if resolved.is_empty() {
            bail!("`{address}` resolves to no address");
        }
        Ok(Target {
            address: address.to_owned(),
            resolved,
            user: None,
            password: password.map(str::to_owned),
            is_alone: false,
        })
    }

    /// Another server, for the same user.
    pub(crate) fn at(&self, address: &str) -> Result<Target> {
        let other = Target::new(address, None)?;
        Ok(Target {
            address: other.address,
            resolved: other.resolved,
            ..self.clone()
        })
    }

    /// The same for another user than the default one.
    pub(crate) fn with_user(self, user: String) -> Target {
        Target {
            user: Some(user),
            ..self
        }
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
    pub(crate) fn connect(&self) -> Result<TcpStream> {
        Ok(Control::connect(self)?.stream)
    }

    fn dial(&self) -> Result<TcpStream> {
        let mut outcome = None;
        for address in &self.resolved {
            match TcpStream::connect_timeout(address, TIMEOUT) {
                Ok(stream) => return Ok(stream),
                Err(error) => outcome = outcome.or(Some(error)),
            }
        }
        let error = outcome.expect("a target has an address");
        let advice = match error.kind() {
            ErrorKind::ConnectionRefused => {
                "nothing is listening there. Start a server (`piccolo`), or choose another one with --address"
            }
            ErrorKind::TimedOut => "no response. Check the address and firewalls",
            _ => "check the address",
        };
        Err(anyhow!(error).context(format!("cannot connect to {self}: {advice}")))
    }
}

/// A connection for questions.
#[derive(Debug)]
pub(crate) struct Control {
    stream: TcpStream,
    address: String,
}

impl Control {
    /// Connects, and shows the password if there is one.
    pub(crate) fn connect(target: &Target) -> Result<Control> {
        let stream = target.dial()?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut control = Control {
            stream,
            address: target.address.clone(),
        };
        if let Some(password) = &target.password {
            let words = [Some("AUTH"), target.user.as_deref(), Some(password)];
            let words: Vec<_> = words.into_iter().flatten().map(str::as_bytes).collect();
            control.call(&words)?;
        }
        if target.is_alone {
            control.call(&[b"READONLY"])?;
        }
        Ok(control)
    }

    /// True if the server is on this machine.
    pub(crate) fn is_local(&self) -> Result<bool> {
        Ok(self.stream.peer_addr()?.ip().is_loopback())
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    /// The connection fails, or the reply is an error: then with what can be done about it.
    pub(crate) fn call(&mut self, args: &[&[u8]]) -> Result<Value> {
        match self.exchange(args)? {
            Value::Error(text) => {
                let command = String::from_utf8_lossy(args[0]);
                Err(refused(&self.address, &command, &text))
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
        self.stream.write_all(&bytes)?;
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
                Err(error) => return Err(error.into()),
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
        "WRONGPASS" => "check --password",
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

    #[test]
    fn an_address_has_a_port() {
        let error = Target::new("127.0.0.1", None).unwrap_err();
        assert!(format!("{error:#}").contains("HOST:PORT"), "{error:#}");
    }
}
