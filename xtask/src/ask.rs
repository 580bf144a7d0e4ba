//! Questions to a server: few, short, and each answered within a bound.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// The longest bulk that is taken for an answer.
const MAX_BULK_BYTES: usize = 1024 * 1024;
/// A pipeline up to this size is sent in one write.
const SEND_BYTES: usize = 64 * 1024;

/// A connection to a server of this machine.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
}

/// What a server says.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Simple(String),
    Integer(u64),
    Bulk(String),
    Array(Vec<Answer>),
    /// A refusal, such as `LOADING ...`.
    Error(String),
}

impl Answer {
    /// The integer of that name in an array of alternating names and values.
    pub(crate) fn integer_named(&self, name: &str) -> Result<u64> {
        if let Answer::Array(parts) = self {
            for pair in parts.chunks(2) {
                if let [Answer::Simple(it), Answer::Integer(value)] = pair
                    && it == name
                {
                    return Ok(*value);
                }
            }
        }
        bail!("there is no {name} in {self:?}")
    }
}

impl Connection {
    /// Connects; this and each later wait ends after `patience`.
    pub(crate) fn open(port: u16, patience: Duration) -> Result<Connection> {
        let address = (Ipv4Addr::LOCALHOST, port).into();
        let stream = TcpStream::connect_timeout(&address, patience)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        Ok(Connection {
            stream: BufReader::new(stream),
        })
    }

    /// Sends words as an inline command and waits for the answer.
    pub(crate) fn ask(&mut self, words: &str) -> Result<Answer> {
        let command = format!("{words}\r\n");
        self.stream.get_mut().write_all(command.as_bytes())?;
        answer(&mut self.stream).with_context(|| format!("the answer to {words}"))
    }

    /// Sends a command whose arguments may be large or binary, and waits for the answer.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Answer> {
        self.send([words])?;
        answer(&mut self.stream)
    }

    /// The same for a pipeline, whose commands or answers must fit the socket's buffers.
    pub(crate) fn call_all(&mut self, commands: &[Vec<Vec<u8>>]) -> Result<Vec<Answer>> {
        self.send(commands.iter().map(Vec::as_slice))?;
        commands.iter().map(|_| answer(&mut self.stream)).collect()
    }

    fn send<'a, W: AsRef<[u8]> + 'a>(
        &mut self,
        commands: impl IntoIterator<Item = &'a [W]>,
    ) -> io::Result<()> {
        let mut stream = io::BufWriter::with_capacity(SEND_BYTES, self.stream.get_mut());
        for words in commands {
            write!(stream, "*{}\r\n", words.len())?;
            for word in words.iter().map(W::as_ref) {
                write!(stream, "${}\r\n", word.len())?;
                stream.write_all(word)?;
                stream.write_all(b"\r\n")?;
            }
        }
        stream.flush()
    }

    /// Sends inline commands together and waits for all answers, whatever they are but a refusal.
    pub(crate) fn ask_all(&mut self, commands: &[String]) -> Result<()> {
        let mut lines = commands.join("\r\n");
        lines.push_str("\r\n");
        self.stream.get_mut().write_all(lines.as_bytes())?;
        for command in commands {
            pass_over(&mut self.stream).with_context(|| format!("the answer to {command}"))?;
        }
        Ok(())
    }

    /// A field of a section of INFO.
    pub(crate) fn info(&mut self, section: &str, field: &str) -> Result<String> {
        match self.ask(&format!("INFO {section}"))? {
            Answer::Bulk(text) => text
                .lines()
                .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
                .map(|value| value.trim_end().to_owned())
                .with_context(|| format!("INFO {section} has no {field}")),
            other => bail!("INFO {section} is answered with {other:?}"),
        }
    }
}

fn answer(from: &mut impl BufRead) -> Result<Answer> {
    let mut line = String::new();
    from.read_line(&mut line)?;
    let Some(line) = line.strip_suffix("\r\n") else {
        bail!("the connection ended before it was complete");
    };
    let (Some(kind), Some(rest)) = (line.get(..1), line.get(1..)) else {
        bail!("an empty line");
    };
    Ok(match kind {
        "+" => Answer::Simple(rest.to_owned()),
        "-" => Answer::Error(rest.to_owned()),
        ":" => Answer::Integer(rest.parse()?),
        "*" => {
            let parts = (0..rest.parse::<usize>()?).map(|_| answer(from));
            Answer::Array(parts.collect::<Result<_>>()?)
        }
        "$" => {
            let length: usize = rest.parse()?;
            if length > MAX_BULK_BYTES {
                bail!("a bulk of {length} bytes");
            }
            let mut bytes = vec![0; length + 2];
            from.read_exact(&mut bytes)?;
            bytes.truncate(length);
            Answer::Bulk(String::from_utf8(bytes)?)
        }
        _ => bail!("{line}"),
    })
}

/// Reads an answer of any kind.
fn pass_over(from: &mut impl BufRead) -> Result<()> {
    let mut answers: u64 = 1;
    let mut line = String::new();
    while answers > 0 {
        answers -= 1;
        line.clear();
        from.read_line(&mut line)?;
        let length = || line.get(1..).unwrap_or_default().trim_end().parse::<i64>();
        match line.as_bytes().first() {
            Some(b'+' | b':') => {}
            Some(b'*') => answers += u64::try_from(length()?).unwrap_or(0),
            Some(b'$') => {
                if let Ok(length) = u64::try_from(length()?) {
                    io::copy(&mut from.by_ref().take(length + 2), &mut io::sink())?;
                }
            }
            _ => bail!("{}", line.trim_end()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_answer_is_read() {
        let mut bytes: &[u8] = b"+PONG\r\n:5000000\r\n-LOADING it loads\r\n$3\r\na:b\r\n+cut";
        for expected in [
            Answer::Simple("PONG".into()),
            Answer::Integer(5_000_000),
            Answer::Error("LOADING it loads".into()),
            Answer::Bulk("a:b".into()),
        ] {
            assert_eq!(answer(&mut bytes).unwrap(), expected);
        }
        assert!(answer(&mut bytes).is_err());
        assert!(answer(&mut &b"$9999999999\r\n"[..]).is_err());
    }

    #[test]
    fn an_integer_is_found_by_its_name() {
        let mut bytes: &[u8] = b"*4\r\n+a\r\n*2\r\n+b\r\n:1\r\n+b\r\n:2\r\n";
        let map = answer(&mut bytes).unwrap();
        assert_eq!(map.integer_named("b").unwrap(), 2);
        assert!(map.integer_named("a").is_err());
    }

    #[test]
    fn answers_of_any_kind_are_passed_over() {
        let mut bytes: &[u8] = b"*3\r\n$3\r\na\r\n\r\n*1\r\n:1\r\n$-1\r\n*-1\r\n+OK\r\n-ERR no\r\n";
        for _ in 0..3 {
            pass_over(&mut bytes).unwrap();
        }
        assert_eq!(pass_over(&mut bytes).unwrap_err().to_string(), "-ERR no");
        assert!(pass_over(&mut bytes).is_err());
    }
}
