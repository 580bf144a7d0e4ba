//! The protocol messages after the handshake, except payloads, which are opaque.
//!
//! Bytes after the fields of a message belong to newer minor versions and are ignored.

use base::field::{DecodeError, Fields};
use base::layout::{Decoded, Layout, Plain, Unversioned, require};
use base::{ClusterId, NodeId, Timestamp, layout};

use crate::HostAddr;
use crate::frame::UNGREETED_PAYLOAD_LIMIT;

/// The longest text of a [`Refused`] or of a goodbye, in bytes.
pub const TEXT_LIMIT: usize = 1024;

/// The most introductions of one frame.
pub const INTRODUCTIONS_LIMIT: usize = 1024;

/// Asks for an answer, and measures how long it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ping {
    /// Counts the pings of one side of a connection from 1.
    pub sequence: u64,
    /// The sender's wall clock.
    pub sent_at: Timestamp,
}

layout!(Ping { sequence, sent_at }, where "sequence of a ping": |it| it.sequence > 0);
impl Unversioned for Ping {}

/// Answers a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pong {
    /// The ping, echoed.
    pub ping: Ping,
    /// The answerer's wall clock.
    pub answered_at: Timestamp,
}

layout!(Pong { ping, answered_at });
impl Unversioned for Pong {}

/// Reports why the sender refuses the receiver and closes the connection. The encoding is the same in all major versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The [`Refusal::code`](crate::Refusal::code).
    pub code: u16,
    /// A human-readable reason.
    pub text: String,
}

layout!(Refused { code as "code of a refusal", text as "text of a refusal": Reason });
impl Unversioned for Refused {}

/// Reports why the sender closes the connection without an error. It is the last frame, so its reader has received all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Goodbye {
    /// The [`HangUp::goodbye_code`](crate::HangUp::goodbye_code).
    pub code: u16,
    /// A human-readable reason.
    pub text: String,
}

layout!(Goodbye { code as "disconnect code", text as "disconnect reason": Reason });
impl Unversioned for Goodbye {}

impl Goodbye {
    /// The code of a node that stops: it ends all its connections.
    pub const STOPPING: u16 = 1;

    /// Whether the sender announces that it stops.
    pub fn is_stop(&self) -> bool {
        self.code == Goodbye::STOPPING
    }
}

/// Updates the data in the sender's handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Update {
    /// The cluster that the sender has joined.
    pub cluster_id: ClusterId,
}

layout!(Update { cluster_id as "cluster id" });
impl Unversioned for Update {}

/// A live peer of the sender, which the receiver should dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The id of that peer.
    pub node_id: NodeId,
    /// The address that the peer advertises.
    pub address: HostAddr,
}

layout!(Introduction { node_id as "announced node id", address as "announced address" });

/// The payload of a frame of introductions: their count u16, and each of them.
///
/// # Panics
/// For more than [`INTRODUCTIONS_LIMIT`].
pub fn encode_introductions(introductions: &[Introduction]) -> Vec<u8> {
    assert!(introductions.len() <= INTRODUCTIONS_LIMIT);
    let mut out = Plain::encode(&(introductions.len() as u16));
    introductions.iter().for_each(|it| Plain::put(it, &mut out));
    out
}

/// Decodes the output of [`encode_introductions`].
///
/// # Errors
/// [`DecodeError`].
pub fn decode_introductions(payload: &[u8]) -> Result<Vec<Introduction>, DecodeError> {
    let (mut fields, name) = (Fields(payload), "number of announced peers");
    let is_allowed = |count: &u16| usize::from(*count) <= INTRODUCTIONS_LIMIT;
    let count = require(fields.read(name)?, is_allowed, name)?;
    (0..count).map(|_| fields.read(name)).collect()
}

/// A length u16 from `LEAST` to `MOST`, and UTF-8 without control characters.
pub(crate) struct Text<const LEAST: usize, const MOST: usize>;

impl<const LEAST: usize, const MOST: usize> Layout<'_, String> for Text<LEAST, MOST> {
    fn put(text: &String, out: &mut Vec<u8>) {
        put_short_text(out, text);
    }

    fn read(fields: &mut Fields<'_>, field: &'static str) -> Decoded<String> {
        let (length, least, most) = (usize::from(fields.read::<u16>(field)?), LEAST, MOST);
        if !(least..=most).contains(&length) {
            return Err(DecodeError::Length {
                field,
                length,
                least,
                most,
            });
        }
        match str::from_utf8(fields.bytes(length, field)?) {
            Ok(text) if !text.contains(char::is_control) => Ok(text.to_owned()),
            _ => Err(DecodeError::Unprintable(field)),
        }
    }
}

fn put_short_text(out: &mut Vec<u8>, text: &str) {
    let length = u16::try_from(text.len()).expect("texts in messages are short");
    Plain::put(&length, out);
    out.extend_from_slice(text.as_bytes());
}

/// A text that the sender truncates to [`TEXT_LIMIT`].
struct Reason;

impl Layout<'_, String> for Reason {
    fn put(text: &String, out: &mut Vec<u8>) {
        put_short_text(out, &text[..text.floor_char_boundary(TEXT_LIMIT)]);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<String> {
        Text::<0, TEXT_LIMIT>::read(fields, name)
    }
}

impl Layout<'_, HostAddr> for Plain {
    fn put(address: &HostAddr, out: &mut Vec<u8>) {
        put_short_text(out, &address.to_string());
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<HostAddr> {
        let text = Text::<1, { HostAddr::TEXT_LIMIT }>::read(fields, name)?;
        text.parse().map_err(|_| DecodeError::Value(name))
    }
}

// A refusal must fit into a frame before the handshake.
const _: () = assert!(TEXT_LIMIT + 4 <= UNGREETED_PAYLOAD_LIMIT);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_read_back_and_their_prefixes_do_not() {
        let ping = Ping {
            sequence: 1,
            sent_at: Timestamp::from_millis(2),
        };
        let pong = Pong {
            ping,
            answered_at: Timestamp::from_millis(3),
        };
        let refused = Refused {
            code: 4,
            text: "nö".into(),
        };
        let update = Update {
            cluster_id: ClusterId(5),
        };
        let address = "localhost:6".parse().expect("an address");
        let introductions = vec![
            Introduction {
                node_id: NodeId(7),
                address
            };
            2
        ];
        assert_eq!(Ping::decode(&ping.encode()), Ok(ping));
        assert_eq!(Pong::decode(&pong.encode()), Ok(pong));
        assert_eq!(Refused::decode(&refused.encode()), Ok(refused.clone()));
        assert_eq!(Update::decode(&update.encode()), Ok(update));
        let bytes = encode_introductions(&introductions);
        assert_eq!(decode_introductions(&bytes), Ok(introductions));
        (0..bytes.len()).for_each(|n| assert!(decode_introductions(&bytes[..n]).is_err()));
        (0..16).for_each(|n| assert!(Ping::decode(&ping.encode()[..n]).is_err()));
        (0..24).for_each(|n| assert!(Pong::decode(&pong.encode()[..n]).is_err()));
        (0..8).for_each(|n| assert!(Update::decode(&update.encode()[..n]).is_err()));
        let bytes = refused.encode();
        (0..bytes.len()).for_each(|n| assert!(Refused::decode(&bytes[..n]).is_err()));
    }

    #[test]
    fn texts_are_cut_to_their_limit_and_never_forge_lines() {
        let refused = Refused {
            code: 1,
            text: "ä".repeat(TEXT_LIMIT),
        };
        let read = Refused::decode(&refused.encode()).expect("a refusal");
        assert_eq!(read.text, "ä".repeat(TEXT_LIMIT / 2));
        let goodbye = |text: &str| Goodbye {
            code: 2,
            text: text.into(),
        };
        let so_long = goodbye("so long");
        assert_eq!(Goodbye::decode(&so_long.encode()), Ok(so_long));
        assert!(Goodbye::decode(&goodbye("a\nb").encode()).is_err());
        let mut long = 2_u16.to_le_bytes().to_vec();
        put_short_text(&mut long, &"a".repeat(TEXT_LIMIT + 1));
        assert!(Goodbye::decode(&long).is_err());
    }

    #[test]
    fn introductions_are_bounded() {
        let mut bytes = encode_introductions(&[]);
        bytes[..2].copy_from_slice(&(INTRODUCTIONS_LIMIT as u16 + 1).to_le_bytes());
        let error = DecodeError::Value("number of announced peers");
        assert_eq!(decode_introductions(&bytes), Err(error));
    }

    #[test]
    fn messages_keep_their_bytes() {
        use crate::pins::check;

        let ping = Ping {
            sequence: 1,
            sent_at: Timestamp::from_millis(2),
        };
        let answered_at = Timestamp::from_millis(3);
        check("ping", [ping.encode()[..].into()], |bytes| {
            Some(Ping::decode(bytes).ok()?.encode()[..].into())
        });
        check(
            "pong",
            [Pong { ping, answered_at }.encode()[..].into()],
            |bytes| Some(Pong::decode(bytes).ok()?.encode()[..].into()),
        );
        let (code, text, cluster_id) = (4, || "nö".to_owned(), ClusterId(5));
        check(
            "refused",
            [Refused { code, text: text() }.encode()],
            |bytes| Some(Refused::decode(bytes).ok()?.encode()),
        );
        check(
            "goodbye",
            [Goodbye { code, text: text() }.encode()],
            |bytes| Some(Goodbye::decode(bytes).ok()?.encode()),
        );
        check(
            "update",
            [Update { cluster_id }.encode()[..].into()],
            |bytes| Some(Update::decode(bytes).ok()?.encode()[..].into()),
        );
        let introductions = [(6, "a:7"), (8, "b:9")].map(|(node, address)| Introduction {
            node_id: NodeId(node),
            address: address.parse().expect("an address"),
        });
        check(
            "introductions",
            [encode_introductions(&introductions)],
            |bytes| Some(encode_introductions(&decode_introductions(bytes).ok()?)),
        );
    }
}
