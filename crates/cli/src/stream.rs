//! A client's connection, with or without TLS. It blocks if its socket does.

use std::io::{self, ErrorKind, Read, Write};

use socket2::Socket;

/// See the module. After a write fails with `WouldBlock`, the next one must offer the same bytes.
pub(crate) struct Stream {
    socket: Socket,
    tls: Option<Box<Encrypted>>,
}

struct Encrypted {
    session: tls::Session,
    /// Decrypted; not yet read from `taken` on.
    plaintext: Vec<u8>,
    taken: usize,
}

impl Stream {
    pub(crate) fn plaintext(socket: Socket) -> Stream {
        Stream { socket, tls: None }
    }

    /// Completes the handshake on a blocking socket.
    pub(crate) fn encrypted(mut socket: Socket, session: tls::Session) -> io::Result<Stream> {
        let mut tls = Box::new(Encrypted {
            session,
            plaintext: Vec::new(),
            taken: 0,
        });
        tls.session.flush(&mut socket)?;
        while tls.session.is_handshaking() {
            let received = tls.receive(&mut socket, &mut [0; 8192]);
            // Also after an error, so that the server can log the alert.
            let flushed = tls.session.flush(&mut socket);
            if !received? {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            flushed?;
        }
        Ok(Stream {
            socket,
            tls: Some(tls),
        })
    }

    /// For options and polling.
    pub(crate) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// With TLS, a short read does not mean that the socket is empty.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }
}

impl Encrypted {
    /// Reads once; false at the end of the stream.
    fn receive(&mut self, socket: &mut Socket, scratch: &mut [u8]) -> io::Result<bool> {
        if self.session.is_closed() {
            return Ok(false);
        }
        let length = socket.read(scratch)?;
        self.session
            .decrypt(&scratch[..length], &mut self.plaintext)?;
        Ok(length > 0)
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.socket.read(buffer);
        };
        while tls.taken == tls.plaintext.len() {
            tls.plaintext.clear();
            tls.taken = 0;
            if !tls.receive(&mut self.socket, buffer)? {
                return Ok(0);
            }
        }
        let length = (&tls.plaintext[tls.taken..]).read(buffer)?;
        tls.taken += length;
        Ok(length)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => tls.session.write(&mut self.socket, bytes),
            None => self.socket.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
