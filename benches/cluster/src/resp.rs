//! A client that speaks RESP2: `SET` and `GET`, transactions and pipelines, one at a time.

use anyhow::{Result, bail};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Answer;

/// The longest reply that is taken.
const MAX_REPLY_BYTES: usize = 4 << 20;

pub(crate) struct Client {
    stream: TcpStream,
    request: Vec<u8>,
    received: BytesMut,
}

impl Client {
    pub(crate) async fn connect(address: &str) -> Result<Client> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Client {
            stream,
            request: Vec::new(),
            received: BytesMut::with_capacity(4096),
        })
    }

    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Answer> {
        self.push(&[b"SET", key, value]);
        self.send(1).await
    }

    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Answer> {
        self.push(&[b"GET", key]);
        self.send(1).await
    }

    pub(crate) async fn pipeline(&mut self, keys: &[Vec<u8>], value: &[u8]) -> Result<Answer> {
        keys.iter().for_each(|key| self.push(&[b"SET", key, value]));
        self.send(keys.len()).await
    }

    /// A pipeline that sets the keys for which `is_write` returns true, and gets the others.
    pub(crate) async fn mix(
        &mut self,
        keys: &[Vec<u8>],
        value: &[u8],
        mut is_write: impl FnMut() -> bool,
    ) -> Result<Answer> {
        for key in keys {
            if is_write() {
                self.push(&[b"SET", key, value]);
            } else {
                self.push(&[b"GET", key]);
            }
        }
        self.send(keys.len()).await
    }

    pub(crate) async fn transaction(&mut self, keys: &[Vec<u8>], value: &[u8]) -> Result<Answer> {
        self.push(&[b"MULTI"]);
        keys.iter().for_each(|key| self.push(&[b"SET", key, value]));
        self.push(&[b"EXEC"]);
        self.send(2 + 2 * keys.len()).await
    }

    fn push(&mut self, words: &[&[u8]]) {
        self.push_header(b'*', words.len());
        for word in words {
            self.push_header(b'$', word.len());
            self.request.extend_from_slice(word);
            self.request.extend_from_slice(b"\r\n");
        }
    }

    /// Without `format!`, which would cost more than a pipelined command costs the server.
    fn push_header(&mut self, kind: u8, length: usize) {
        self.request.push(kind);
        for power in (0..=length.checked_ilog10().unwrap_or(0)).rev() {
            self.request
                .push(b'0' + (length / 10_usize.pow(power) % 10) as u8);
        }
        self.request.extend_from_slice(b"\r\n");
    }

    /// Sends the commands and reads so many replies, counting an array's header and each element. A refusal that is not the
    /// last reply ends the run, because the number of the others is unknown then.
    async fn send(&mut self, mut replies: usize) -> Result<Answer> {
        self.stream.write_all(&self.request).await?;
        self.request.clear();
        loop {
            while let Some((answer, length)) = decode(&self.received)? {
                self.received.advance(length);
                replies -= 1;
                match answer {
                    _ if replies == 0 && self.received.is_empty() => return Ok(answer),
                    _ if replies == 0 => bail!("it answered more than it was asked"),
                    Answer::Refused(refusal) => bail!("it refused a command: {refusal}"),
                    Answer::Missing => bail!("a key is missing"),
                    Answer::Done => {}
                }
            }
            if self.received.len() > MAX_REPLY_BYTES {
                bail!("a reply longer than {MAX_REPLY_BYTES} bytes");
            }
            if self.stream.read_buf(&mut self.received).await? == 0 {
                bail!("the server closed the connection");
            }
        }
    }
}

/// A simple string, an error, a bulk string or an array's header, and its length; none while it is not complete.
fn decode(bytes: &[u8]) -> Result<Option<(Answer, usize)>> {
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return Ok(None);
    };
    let line = String::from_utf8_lossy(&bytes[..end]);
    let length = end + 2;
    Ok(match line.split_at_checked(1) {
        Some(("+" | "*", _)) => Some((Answer::Done, length)),
        Some(("-", text)) => Some((Answer::Refused(text.to_owned()), length)),
        Some(("$", "-1")) => Some((Answer::Missing, length)),
        Some(("$", size)) => {
            let size: usize = size.parse()?;
            let whole = length + size.min(MAX_REPLY_BYTES) + 2;
            (bytes.len() >= whole).then_some((Answer::Done, whole))
        }
        _ => bail!("no reply starts with `{line}`"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_told_apart_and_may_come_in_pieces() {
        for (bytes, answer) in [
            (&b"+OK\r\n"[..], Answer::Done),
            (b"$3\r\na\r\n\r\n", Answer::Done),
            (b"$-1\r\n", Answer::Missing),
            (b"-BUSY later\r\n", Answer::Refused("BUSY later".to_owned())),
        ] {
            assert_eq!(decode(bytes).unwrap(), Some((answer, bytes.len())));
            for cut in 0..bytes.len() {
                assert_eq!(decode(&bytes[..cut]).unwrap(), None);
            }
        }
        assert!(decode(b"HTTP/1.1 400\r\n").is_err());
    }
}
