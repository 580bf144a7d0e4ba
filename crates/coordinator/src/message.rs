//! The table of calls between nodes, which [`crate::calls`] carries. They are in no log.
//!
//! A message starts with its kind. Integers are little-endian, and a string has its length as a u32 before it. An unknown
//! message gets an empty answer. Records and lists are those of [`base::field`]. A number is never reused: the row of a retired
//! call stays.
//!
//! | kind | fields | answer |
//! | --- | --- | --- |
//! | 1 publish | per message: sharded u8, channel, payload | receivers, u32 each |
//! | 2 names | topic kind u8, then 1 and a pattern, or 0 | the names |
//! | 3 counts | topic kind u8, names | subscribers, u32 each |
//! | 32 positions | a record: sync u8, the list of shards, u32 each; format 2 | [`encode_positions`], or [`REFUSED`] |
//! | 33 save | a record: the list of indexes, u64 each; format 2 | [`encode_saved`], or [`REFUSED`] |
//! | 34 read index | shards, a varint each | see [`crate::read_index`] |
//! | 56 announce | [`Announcement`] | empty |
//! | 57 referral | an IPv6 or IPv4-mapped address, 16 bytes | 1 |
//! | 64 settings | [`keyspace::Settings::encode`] | empty |
//! | 65 client | action u8, client id u64 | 1 if it was done, or 0 |
//! | 66 clients | the arguments of `CLIENT LIST` or `CLIENT KILL` | [`ClientsAnswer`] |
//! | 67 pause | [`PauseAnnouncement`] | empty |
//! | 68 monitor | | empty |
//! | 69 call | a line for `MONITOR` | empty |
//! | 70 idle time | shard u32, database u8, key | [`crate::idle_time::answer`] |
//! | 71 scan | the fingerprint of an assignment of slots, u64; format 3 | 1 if a recent scan had another, or 0 |
//! | 80 settings version | | from the leader of shard 0 the version, u64; from others 0 |
//! | 81 password | format 3 | [`NodePassword`]; empty from a node that has not joined |
//! | 82 settings change | a version, u64; per change: 1, name and text, or 0 and name; format 3 | 1 if the node has the result, or 0 |

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::field::{DecodeError, Fields, put_list, put_record, put_text, put_u32, put_u64};
use base::{Db, ShardId, varint};
use node::Position;

use crate::acl::Password;
use crate::pause::PauseAnnouncement;
use crate::read_index::take_shard;
use crate::sentinel::Announcement;

const PUBLISH: u8 = 1;
const NAMES: u8 = 2;
const COUNTS: u8 = 3;
const POSITIONS: u8 = 32;
const SAVE: u8 = 33;
const READ_INDEX: u8 = 34;
const ANNOUNCE: u8 = 56;
const REFERRAL: u8 = 57;
const SETTINGS: u8 = 64;
const CLIENT: u8 = 65;
const CLIENTS: u8 = 66;
const PAUSE: u8 = 67;
const MONITOR: u8 = 68;
const CALL: u8 = 69;
const IDLE_TIME: u8 = 70;
const SCAN: u8 = 71;
const SETTINGS_VERSION: u8 = 80;
const PASSWORD: u8 = 81;
const SETTINGS_CHANGE: u8 = 82;

/// The answer to a call of [`Pace::Task`] that is malformed, fails, or is one too many.
pub const REFUSED: &[u8] = &[0];

/// Where a call is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// At once, on the thread that also carries the heartbeats.
    Inline,
    /// On another thread, because it takes time in proportion to the node's clients, or waits for them.
    Blocking,
    /// By a task of the coordinator, because it waits for replicas or the disk.
    Task,
}

impl Pace {
    pub(crate) fn of(message: &[u8]) -> Pace {
        match message {
            [CLIENTS | SETTINGS | SETTINGS_CHANGE, ..] => Pace::Blocking,
            [POSITIONS | SAVE, ..] => Pace::Task,
            _ => Pace::Inline,
        }
    }
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'m> {
    /// Deliver these in order.
    Publish(Vec<Published<'m>>),
    /// List the topics that have subscribers and match the pattern, if there is one.
    Names(TopicKind, Option<&'m [u8]>),
    /// Count the subscribers of these topics.
    Counts(TopicKind, Vec<&'m [u8]>),
    /// Report the positions of your replicas of these shards; if the flag is set, once they are synced.
    Positions(bool, BTreeSet<ShardId>),
    /// Take snapshots that reach these log indexes, one for each shard.
    Save(Vec<u64>),
    /// Report how those of these shards stand whose lease you hold.
    ReadIndex(Vec<ShardId>),
    /// Adopt these encoded settings.
    Settings(&'m [u8]),
    /// Make these changes if your settings have this version.
    SettingsChange(u64, Vec<(&'m str, Option<&'m [u8]>)>),
    /// Act on the client with this id.
    Client(ClientAction, u64),
    /// Record the sender's addresses and health.
    Announce(Announcement),
    /// Expect a Sentinel client from this host.
    Referral(IpAddr),
    /// Run this call of `CLIENT LIST` or `CLIENT KILL`, from its subcommand on, on your clients.
    Clients(Vec<&'m [u8]>),
    /// Merge the sender's state of `CLIENT PAUSE`.
    Pause(PauseAnnouncement),
    /// The sender has monitors: broadcast your clients' calls for a while.
    Monitor,
    /// Show this line to your monitors.
    Call(&'m [u8]),
    /// Tell how long your replica of the shard has not used the key.
    IdleTime(ShardId, Db, &'m [u8]),
    /// Pass this to [`Scans::note`](crate::cluster::Scans::note).
    Scan(u64),
    /// Report the version of the settings, if you lead shard 0.
    SettingsVersion,
    /// Report your `redis.password`.
    Password,
}

/// The answer to [`Message::Password`]: two strings, the name and [`Password::text`], which is empty for none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePassword {
    /// The node's name.
    pub name: String,
    /// The hash of the password in its configuration.
    pub password: Option<Password>,
}

impl NodePassword {
    /// The bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        let hash = self
            .password
            .as_ref()
            .map(Password::text)
            .unwrap_or_default();
        let mut out = Vec::new();
        put_strings([&self.name, &hash], &mut out);
        out
    }

    /// `None` for an empty or malformed answer.
    pub fn decode(bytes: &[u8]) -> Option<NodePassword> {
        let mut strings = strings(bytes);
        Some(NodePassword {
            name: String::from_utf8_lossy(strings.next()?).into_owned(),
            password: Password::of_text(strings.next()?),
        })
    }
}

/// The answer to [`Message::Clients`]: a kind, then the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientsAnswer<'a> {
    /// 1: lines of `CLIENT LIST`.
    Lines(&'a str),
    /// 2: the number of clients that were killed, u64.
    Killed(u64),
    /// 3: the text of an error reply.
    Error(&'a str),
}

impl<'a> ClientsAnswer<'a> {
    /// The bytes to send.
    pub fn encode(self) -> Vec<u8> {
        match self {
            ClientsAnswer::Lines(lines) => [&[1], lines.as_bytes()].concat(),
            ClientsAnswer::Killed(count) => [&[2][..], &count.to_le_bytes()].concat(),
            ClientsAnswer::Error(text) => [&[3], text.as_bytes()].concat(),
        }
    }

    /// `None` for the empty answer of a node of format 1, and for malformed bytes.
    pub fn decode(bytes: &'a [u8]) -> Option<ClientsAnswer<'a>> {
        Some(match bytes {
            [1, lines @ ..] => ClientsAnswer::Lines(std::str::from_utf8(lines).ok()?),
            [2, count @ ..] => ClientsAnswer::Killed(u64::from_le_bytes(count.try_into().ok()?)),
            [3, text @ ..] => ClientsAnswer::Error(std::str::from_utf8(text).ok()?),
            _ => return None,
        })
    }
}

/// A Pub/Sub message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published<'m> {
    /// Whether it is for SSUBSCRIBE.
    pub sharded: bool,
    /// The channel.
    pub channel: &'m [u8],
    /// The payload.
    pub text: &'m [u8],
}

/// A namespace of subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicKind {
    /// SUBSCRIBE.
    Channel,
    /// PSUBSCRIBE.
    Pattern,
    /// SSUBSCRIBE.
    Shard,
}

impl TopicKind {
    /// In the order of their numbers.
    pub const ALL: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard];
}

/// An action on a client of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// End its blocking command as if by timeout.
    EndWait,
    /// End its blocking command with an error.
    Unblock,
    /// Close its connection.
    Kill,
}

impl<'m> Message<'m> {
    /// The bytes to broadcast.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Message::Publish(messages) => {
                out.push(PUBLISH);
                for message in messages {
                    out.push(u8::from(message.sharded));
                    put_strings([message.channel, message.text], &mut out);
                }
            }
            Message::Names(kind, pattern) => {
                out.extend([NAMES, *kind as u8, u8::from(pattern.is_some())]);
                put_strings(pattern, &mut out);
            }
            Message::Counts(kind, names) => {
                out.extend([COUNTS, *kind as u8]);
                put_strings(names, &mut out);
            }
            Message::Positions(sync, shards) => {
                out.push(POSITIONS);
                put_record(&mut out, |out| {
                    out.push(u8::from(*sync));
                    put_list(out, shards.iter().map(|shard| shard.0), put_u32);
                });
            }
            Message::Save(targets) => {
                out.push(SAVE);
                put_record(&mut out, |out| {
                    put_list(out, targets.iter().copied(), put_u64)
                });
            }
            Message::ReadIndex(shards) => {
                out.push(READ_INDEX);
                (shards.iter()).for_each(|shard| varint::put(&mut out, shard.0.into()));
            }
            Message::Announce(announcement) => {
                out.push(ANNOUNCE);
                announcement.encode(&mut out);
            }
            Message::Referral(host) => {
                out.push(REFERRAL);
                out.extend(match host {
                    IpAddr::V4(host) => host.to_ipv6_mapped().octets(),
                    IpAddr::V6(host) => host.octets(),
                });
            }
            Message::Settings(settings) => out = [&[SETTINGS], *settings].concat(),
            Message::SettingsChange(version, changes) => {
                out.push(SETTINGS_CHANGE);
                put_u64(&mut out, *version);
                for (name, text) in changes {
                    out.push(text.is_some().into());
                    put_strings([name.as_bytes()].into_iter().chain(*text), &mut out);
                }
            }
            Message::Client(action, id) => {
                out.extend([CLIENT, *action as u8]);
                put_u64(&mut out, *id);
            }
            Message::Clients(args) => {
                out.push(CLIENTS);
                put_strings(args, &mut out);
            }
            Message::Pause(announcement) => {
                out.push(PAUSE);
                announcement.encode(&mut out);
            }
            Message::Monitor => out.push(MONITOR),
            Message::Password => out.push(PASSWORD),
            Message::SettingsVersion => out.push(SETTINGS_VERSION),
            Message::Scan(assignment) => out = [&[SCAN][..], &assignment.to_le_bytes()].concat(),
            Message::Call(line) => out = [&[CALL], *line].concat(),
            Message::IdleTime(shard, db, key) => {
                out = [
                    &[IDLE_TIME],
                    &shard.0.to_le_bytes()[..],
                    &[db.number()],
                    key,
                ]
                .concat();
            }
        }
        out
    }

    /// `None` if the bytes are malformed or of a later version.
    pub fn decode(bytes: &'m [u8]) -> Option<Message<'m>> {
        let topic = |kind: &u8| TopicKind::ALL.get(usize::from(*kind)).copied();
        Some(match bytes {
            [PUBLISH, rest @ ..] => {
                let (mut fields, mut messages) = (Fields(rest), Vec::new());
                while let Ok(sharded) = fields.u8("flag") {
                    let (channel, text) = (string(&mut fields)?, string(&mut fields)?);
                    messages.push(Published {
                        sharded: sharded != 0,
                        channel,
                        text,
                    });
                }
                Message::Publish(messages)
            }
            [NAMES, kind, 0, ..] => Message::Names(topic(kind)?, None),
            [NAMES, kind, _, rest @ ..] => {
                Message::Names(topic(kind)?, Some(strings(rest).next()?))
            }
            [COUNTS, kind, rest @ ..] => Message::Counts(topic(kind)?, strings(rest).collect()),
            [POSITIONS, rest @ ..] => {
                let mut fields = Fields::of_record(rest, "request").ok()?;
                let sync = fields.bool("sync").ok()?;
                Message::Positions(sync, list(&mut fields, "shards", shard).ok()?)
            }
            [SAVE, rest @ ..] => {
                let mut fields = Fields::of_record(rest, "request").ok()?;
                Message::Save(list(&mut fields, "indexes", |it| it.u64("index")).ok()?)
            }
            [READ_INDEX, rest @ ..] => {
                let mut rest = rest;
                Message::ReadIndex(std::iter::from_fn(|| take_shard(&mut rest)).collect())
            }
            [ANNOUNCE, rest @ ..] => Message::Announce(Announcement::decode(rest)?),
            [REFERRAL, host @ ..] => {
                Message::Referral(IpAddr::from(*host.first_chunk::<16>()?).to_canonical())
            }
            [SETTINGS, settings @ ..] => Message::Settings(settings),
            [SETTINGS_CHANGE, rest @ ..] => {
                let (mut fields, mut changes) = (Fields(rest), Vec::new());
                let version = fields.u64("version").ok()?;
                while let Ok(has_text) = fields.u8("flag") {
                    let name = std::str::from_utf8(string(&mut fields)?).ok()?;
                    changes.push(match has_text {
                        0 => (name, None),
                        _ => (name, Some(string(&mut fields)?)),
                    });
                }
                Message::SettingsChange(version, changes)
            }
            [CLIENT, action, id @ ..] => {
                let actions = [
                    ClientAction::EndWait,
                    ClientAction::Unblock,
                    ClientAction::Kill,
                ];
                Message::Client(
                    *actions.get(usize::from(*action))?,
                    u64::from_le_bytes(id.try_into().ok()?),
                )
            }
            [CLIENTS, args @ ..] => Message::Clients(strings(args).collect()),
            [PAUSE, rest @ ..] => Message::Pause(PauseAnnouncement::decode(rest)?),
            [SCAN, assignment @ ..] => {
                Message::Scan(u64::from_le_bytes(assignment.try_into().ok()?))
            }
            [SETTINGS_VERSION, ..] => Message::SettingsVersion,
            [PASSWORD, ..] => Message::Password,
            [MONITOR, ..] => Message::Monitor,
            [CALL, line @ ..] => Message::Call(line),
            [IDLE_TIME, rest @ ..] => {
                let (shard, rest) = rest.split_first_chunk()?;
                let (db, key) = rest.split_first()?;
                Message::IdleTime(ShardId(u32::from_le_bytes(*shard)), Db::new(*db).ok()?, key)
            }
            _ => return None,
        })
    }
}

/// The answer to [`Message::Publish`] and [`Message::Counts`].
pub fn encode_counts(counts: impl Iterator<Item = usize>) -> Vec<u8> {
    let mut out = Vec::new();
    counts.for_each(|count| put_u32(&mut out, u32::try_from(count).unwrap_or(u32::MAX)));
    out
}

/// Adds such an answer to `sums`.
pub fn add_counts(answer: &[u8], sums: &mut [i64]) {
    for (sum, count) in sums.iter_mut().zip(answer.as_chunks::<4>().0) {
        *sum += i64::from(u32::from_le_bytes(*count));
    }
}

/// The answer to [`Message::Names`].
pub fn encode_names(names: &BTreeSet<Vec<u8>>) -> Vec<u8> {
    let mut out = Vec::new();
    put_strings(names, &mut out);
    out
}

/// Adds such an answer to `names`.
pub fn add_names(answer: &[u8], names: &mut BTreeSet<Vec<u8>>) {
    names.extend(strings(answer).map(<[u8]>::to_vec));
}

/// The answer to [`Message::Client`], [`Message::Referral`] and [`Message::Scan`].
pub fn encode_done(is_done: bool) -> Vec<u8> {
    vec![u8::from(is_done)]
}

/// The answer to [`Message::SettingsVersion`].
pub fn encode_version(version: Option<u64>) -> Vec<u8> {
    version.map_or_else(|| vec![0], |version| version.to_le_bytes().into())
}

/// Reads such an answer.
pub fn decode_version(answer: &[u8]) -> Option<u64> {
    answer.try_into().ok().map(u64::from_le_bytes)
}

/// The answer to [`Message::Positions`]: a record with a list of shard u32 and [`Position`].
pub fn encode_positions(positions: &BTreeMap<ShardId, Position>) -> Vec<u8> {
    let mut out = Vec::new();
    put_record(&mut out, |out| {
        put_list(out, positions.iter(), |out, (shard, position)| {
            put_u32(out, shard.0);
            position.encode(out);
        });
    });
    out
}

/// Reads such an answer.
pub fn decode_positions(answer: &[u8]) -> Option<BTreeMap<ShardId, Position>> {
    let mut fields = Fields::of_record(answer, "answer").ok()?;
    list(&mut fields, "positions", |it| {
        Ok((shard(it)?, Position::decode(it)?))
    })
    .ok()
}

/// The answer to [`Message::Save`]: a record with the error as a text, empty for none, and the list of saved shards, u32 each.
pub fn encode_saved(outcome: Result<Vec<ShardId>, String>) -> Vec<u8> {
    let mut out = Vec::new();
    put_record(&mut out, |out| {
        put_text(out, outcome.as_ref().err().map_or("", String::as_str));
        put_list(
            out,
            outcome.unwrap_or_default().iter().map(|it| it.0),
            put_u32,
        );
    });
    out
}

/// Reads such an answer.
///
/// # Errors
/// The node's error, or why the answer is malformed.
pub fn decode_saved(answer: &[u8]) -> Result<Vec<ShardId>, String> {
    let decoded = Fields::of_record(answer, "save reply")
        .and_then(|mut it| Ok((it.text("error")?, list(&mut it, "shards", shard)?)));
    let (error, saved) = decoded.map_err(|error| error.to_string())?;
    error.is_empty().then_some(saved).ok_or(error)
}

fn shard(fields: &mut Fields<'_>) -> Result<ShardId, DecodeError> {
    fields.u32("shard").map(ShardId)
}

fn list<T, C: Default + Extend<T>>(
    fields: &mut Fields<'_>,
    name: &'static str,
    item: impl Fn(&mut Fields<'_>) -> Result<T, DecodeError>,
) -> Result<C, DecodeError> {
    let mut items = C::default();
    fields.list(name, |fields| item(fields).map(|item| items.extend([item])))?;
    Ok(items)
}

fn put_strings(strings: impl IntoIterator<Item = impl AsRef<[u8]>>, out: &mut Vec<u8>) {
    for string in strings {
        put_record(out, |out| out.extend_from_slice(string.as_ref()));
    }
}

fn string<'b>(fields: &mut Fields<'b>) -> Option<&'b [u8]> {
    Some(fields.record("string").ok()?.rest())
}

fn strings(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut fields = Fields(bytes);
    std::iter::from_fn(move || string(&mut fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_bytes_of_format_1() {
        let published = Published {
            sharded: true,
            channel: b"c",
            text: b"tx",
        };
        let cases: [(Message<'_>, &[u8]); 6] = [
            (
                Message::Publish(vec![published]),
                b"\x01\x01\x01\0\0\0c\x02\0\0\0tx",
            ),
            (Message::Names(TopicKind::Pattern, None), b"\x02\x01\0"),
            (
                Message::Names(TopicKind::Shard, Some(b"*")),
                b"\x02\x02\x01\x01\0\0\0*",
            ),
            (
                Message::Counts(TopicKind::Channel, vec![b"a", b""]),
                b"\x03\0\x01\0\0\0a\0\0\0\0",
            ),
            (Message::Settings(b"xy"), b"\x40xy"),
            (
                Message::Client(ClientAction::Kill, 7),
                b"\x41\x02\x07\0\0\0\0\0\0\0",
            ),
        ];
        for (message, bytes) in cases {
            assert_eq!(message.encode(), bytes);
            assert_eq!(Message::decode(bytes), Some(message));
        }
    }

    #[test]
    fn messages_about_replicas_have_the_bytes_of_format_2() {
        let cases: [(Message<'_>, &[u8]); 3] = [
            (
                Message::Positions(true, [ShardId(7)].into()),
                b"\x20\x0d\0\0\0\x01\x01\0\0\0\x04\0\0\0\x07\0\0\0",
            ),
            (
                Message::Save(vec![7]),
                b"\x21\x10\0\0\0\x01\0\0\0\x08\0\0\0\x07\0\0\0\0\0\0\0",
            ),
            (
                Message::ReadIndex(vec![ShardId(1), ShardId(300)]),
                b"\x22\x01\xac\x02",
            ),
        ];
        for (message, bytes) in cases {
            assert_eq!(message.encode(), bytes);
            assert_eq!(Message::decode(bytes), Some(message));
        }
        for outcome in [Ok(vec![ShardId(2)]), Err("no space".to_owned())] {
            assert_eq!(decode_saved(&encode_saved(outcome.clone())), outcome);
        }
        assert!(decode_saved(REFUSED).is_err() && decode_positions(REFUSED).is_none());
    }

    #[test]
    fn unknown_and_truncated_messages_are_rejected() {
        let cases: [&[u8]; 5] = [
            b"",
            b"\x4d\x01",
            b"\x02\x09\0",
            b"\x41\x09\0\0\0\0\0\0\0\0",
            b"\x01\0\x01\0\0\0c\x02\0\0\0t",
        ];
        for bytes in cases {
            assert_eq!(Message::decode(bytes), None, "{bytes:?}");
        }
    }

    #[test]
    fn answers_are_added_up() {
        let mut sums = [1, 2];
        add_counts(&encode_counts([1, usize::MAX].into_iter()), &mut sums);
        add_counts(&[5, 0, 0, 0, 1], &mut sums);
        assert_eq!(sums, [7, 2 + i64::from(u32::MAX)]);
        let (sent, mut names) = ([b"".to_vec(), b"one".to_vec()].into(), BTreeSet::new());
        let answer = encode_names(&sent);
        add_names(&answer, &mut names);
        add_names(&answer[..9], &mut names);
        assert_eq!(names, sent);
    }
}
