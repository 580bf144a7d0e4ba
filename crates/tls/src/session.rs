//! The encryption of one connection, for owners that wait on the socket themselves.
//!
//! A session hides no data from its owner: input is decrypted at once, and output counts as written only when the socket
//! has taken it. So the readiness of the socket is that of the connection, and the socket can move to another thread.

use std::io::{self, BufRead, ErrorKind, Write};

use rustls::{AlertDescription, CertificateError, Connection};

/// The most plaintext that is encrypted ahead of the socket.
const WRITE_BYTES: usize = 64 << 10;
/// The most ciphertext that may wait for a side that provokes answers and does not read them.
const UNSENT_BYTES_MAX: usize = 4 * WRITE_BYTES;

/// See the module.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    /// Plaintext bytes that are encrypted but not yet reported as written.
    in_flight: usize,
    is_closed: bool,
}

impl Session {
    pub(crate) fn new(mut connection: Connection) -> Session {
        connection.set_buffer_limit(None);
        Session {
            connection,
            in_flight: 0,
            is_closed: false,
        }
    }

    /// While this is true, alternate [`Session::flush`] and [`Session::decrypt`].
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the other side has announced the end of its data.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Takes bytes from the socket and appends the plaintext of all complete records. Returns its length, which may be 0.
    ///
    /// # Errors
    /// The connection must end; [`Session::close`] sends the alert.
    pub fn decrypt(&mut self, mut received: &[u8], plaintext: &mut Vec<u8>) -> io::Result<usize> {
        let before = plaintext.len();
        while !received.is_empty() && self.connection.read_tls(&mut received)? > 0 {
            let state = self.connection.process_new_packets();
            let state = state.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            if state.tls_bytes_to_write() > UNSENT_BYTES_MAX {
                return Err(io::Error::other(
                    "the other side does not read TLS messages",
                ));
            }
            self.is_closed = state.peer_has_closed();
            let mut reader = self.connection.reader();
            let end = plaintext.len() + state.plaintext_bytes_to_read();
            while plaintext.len() < end {
                let record = reader.fill_buf()?;
                plaintext.extend_from_slice(record);
                let length = record.len();
                reader.consume(length);
            }
        }
        Ok(plaintext.len() - before)
    }

    /// Writes a prefix of `bytes` and returns its length.
    ///
    /// # Errors
    /// Those of the socket. After `WouldBlock` or `Interrupted`, the next call must offer the same bytes.
    pub fn write(&mut self, socket: &mut dyn Write, bytes: &[u8]) -> io::Result<usize> {
        if self.in_flight == 0 {
            let prefix = &bytes[..bytes.len().min(WRITE_BYTES)];
            self.in_flight = self.connection.writer().write(prefix)?;
        }
        self.flush(socket)?;
        Ok(std::mem::take(&mut self.in_flight))
    }

    /// Writes all pending records.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn flush(&mut self, socket: &mut dyn Write) -> io::Result<()> {
        while self.connection.wants_write() {
            if self.connection.write_tls(socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Sends a pending alert or `close_notify`, as far as the socket takes it.
    pub fn close(&mut self, socket: &mut dyn Write) {
        self.connection.send_close_notify();
        // The other side may be gone already.
        self.flush(socket).ok();
    }
}

fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether a handshake failed as it does against a port without TLS, which hangs up or answers in plaintext.
pub fn is_not_tls(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
        || matches!(cause(error), Some(rustls::Error::InvalidMessage(_)))
}

/// The reason in plain words, if the error comes from TLS and not from the socket.
pub fn explain(error: &io::Error) -> Option<String> {
    cause(error).map(describe)
}

pub(crate) fn describe(error: &rustls::Error) -> String {
    use AlertDescription as Alert;
    use rustls::Error::{
        AlertReceived, InvalidCertificate, InvalidMessage, NoCertificatesPresented,
    };
    let text = match error {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the certificate is not signed by a trusted CA"
        }
        InvalidMessage(_) => "the other side does not speak TLS",
        NoCertificatesPresented => "the client presented no certificate",
        AlertReceived(Alert::CertificateRequired) => "the server requires a client certificate",
        AlertReceived(Alert::UnknownCA) => {
            "the other side does not trust the CA of our certificate"
        }
        AlertReceived(Alert::CertificateExpired) => {
            "the other side rejects our certificate as expired"
        }
        other => return other.to_string(),
    };
    text.to_owned()
}
