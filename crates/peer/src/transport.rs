//! The byte stream of a connection: TCP, or mutual TLS over it. Both use the same port.
//!
//! The accepting side distinguishes them by the first three bytes, which as the length of a frame would exceed
//! [`UNGREETED_PAYLOAD_LIMIT`](crate::frame::UNGREETED_PAYLOAD_LIMIT). For the same reason a node without TLS closes the connection at a
//! TLS handshake at once, and a dialler for which TLS is optional then dials again in plaintext. A rejected certificate never leads to
//! plaintext.

use std::io::{self, Cursor};
use std::sync::Arc;
use std::time::Duration;

use base::layout::Unversioned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::timeout;

use crate::frame::{self, Kind};
use crate::greeting::Side;
use crate::hang_up::{HangUp, Refusal};
use crate::sender::Socket;
use crate::shared::{Mail, Shared};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// rustls itself reads 4 KiB per system call.
const READ_BYTES: usize = 64 << 10;

/// Mutual TLS between nodes.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The certificates for peer connections.
    pub certificates: tls::Certificates,
    /// Whether peers without TLS are refused. Otherwise they are served in plaintext.
    pub is_required: bool,
}

/// The two directions of a connection. The writer may buffer until it is flushed.
pub(crate) struct Transport {
    pub(crate) reader: Box<dyn AsyncRead + Unpin + Send>,
    pub(crate) writer: Box<dyn AsyncWrite + Unpin + Send>,
    /// Whether it is TLS, whose handshake has verified the other side.
    pub(crate) has_certificate: bool,
}

impl Transport {
    fn of(
        (reader, writer): (
            impl AsyncRead + Unpin + Send + 'static,
            impl AsyncWrite + Unpin + Send + 'static,
        ),
    ) -> Transport {
        Transport {
            reader: Box::new(reader),
            writer: Box::new(writer),
            has_certificate: false,
        }
    }

    fn of_tls(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Transport {
        Transport {
            has_certificate: true,
            ..Transport::of(tokio::io::split(stream))
        }
    }

    pub(crate) fn plaintext(stream: TcpStream) -> Transport {
        Transport::of(split(stream))
    }

    /// Runs the dialling side of the TLS handshake.
    pub(crate) async fn connect(tls: &Tls, stream: TcpStream) -> io::Result<Transport> {
        let (_, connector) = tls.certificates.for_peer();
        let name = stream.peer_addr()?.ip().into();
        let (reader, writer) = split(stream);
        let stream = tokio::io::join(BufReader::with_capacity(READ_BYTES, reader), writer);
        let handshake = connector.connect(name, stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Ok(Transport::of_tls(stream))
    }

    /// Runs the accepting side of the TLS handshake, if the peer starts one. Meanwhile the connection counts towards
    /// [`UNGREETED_LIMIT`](crate::hub::UNGREETED_LIMIT), so that stalled handshakes cannot keep real peers out.
    pub(crate) async fn accept(
        shared: &Arc<Shared>,
        stream: TcpStream,
    ) -> Result<Transport, HangUp> {
        let Some(tls) = &shared.tls else {
            return Ok(Transport::plaintext(stream));
        };
        let ends = shared.register(Side::Accepted);
        let evicted = async {
            loop {
                let mut mail = Mail::default();
                shared.take_mail(ends.id, &mut mail);
                match mail.hang_up {
                    Some(why) => return why,
                    None => ends.bell.notified().await,
                }
            }
        };
        let outcome = tokio::select! {
            why = evicted => Err(why),
            outcome = timeout(HANDSHAKE_TIMEOUT, Transport::negotiate(tls, stream)) => {
                outcome.unwrap_or(Err(HangUp::NoGreeting(HANDSHAKE_TIMEOUT)))
            }
        };
        shared.deregister(ends.id, &HangUp::Closed);
        outcome
    }

    async fn negotiate(tls: &Tls, stream: TcpStream) -> Result<Transport, HangUp> {
        let (mut reader, mut writer) = split(stream);
        let mut head = [0; 3];
        reader.read_exact(&mut head).await?;
        let mut reader = Cursor::new(head).chain(reader);
        if tls::is_handshake(&head) {
            let (acceptor, _) = tls.certificates.for_peer();
            let stream = tokio::io::join(BufReader::with_capacity(READ_BYTES, reader), writer);
            return Ok(Transport::of_tls(acceptor.accept(stream).await?));
        }
        if !tls.is_required {
            return Ok(Transport::of((reader, writer)));
        }
        let mut refusal = Vec::new();
        frame::encode(
            &mut refusal,
            Kind::REFUSED,
            &Refusal::TlsRequired.message().encode(),
        );
        writer.write_all(&refusal).await?;
        writer.shutdown().await?;
        // Closing with unread bytes would reset the connection and lose the refusal.
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await?;
        Err(HangUp::Refused(Refusal::TlsRequired))
    }
}

fn split(stream: TcpStream) -> (OwnedReadHalf, Socket) {
    let (reader, writer) = stream.into_split();
    (reader, Socket(writer))
}

impl From<io::Error> for HangUp {
    fn from(error: io::Error) -> HangUp {
        match (tls::explain(&error), error.kind()) {
            (Some(reason), _) => HangUp::Tls(reason),
            // Frames reveal a truncation, so a missing `close_notify` is no error.
            (None, io::ErrorKind::UnexpectedEof) => HangUp::Closed,
            (None, kind) => HangUp::Broken(kind),
        }
    }
}
