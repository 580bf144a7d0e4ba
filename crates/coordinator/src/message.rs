//! The table of calls between nodes, which [`crate::calls`] carries. They are in no log.
//!
//! A message starts with its number, and the table below [`Message`] has the numbers and [layouts](mod@base::layout). The answer is empty
//! unless the variant documents one. A node that does not know the number also gives an empty answer. A number is never reused: a retired
//! one stays as a comment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::field::{DecodeError, Fields};
use base::layout::{
    Decoded, Flag, Last, Layout, List, Optional, OrZero, Pair, Plain, Readable, Record, Repeated,
    Rest,
};
use base::usage::Usage;
use base::{Db, NodeId, ShardId, tagged, varint};
pub use engine::messages::Published;
use node::Position;

use crate::acl::Password;
use crate::announcement::Announcement;
use crate::pause::PauseAnnouncement;

// The numbers of the calls that are not answered inline.
const POSITIONS: u8 = 32;
const SAVE: u8 = 33;
const BATCH: u8 = 35;
const READ: u8 = 36;
const ARCHIVE: u8 = 37;
const BATCH_WITH_RECEIPT: u8 = 38;
const CATCH_UP: u8 = 39;
const AWAIT_RECEIPTS: u8 = 40;
const ERASE: u8 = 47;
const SETTINGS: u8 = 64;
const CLIENTS: u8 = 66;
const KEY_COUNTS: u8 = 72;
const SETTINGS_CHANGE: u8 = 82;
const USAGE: u8 = 90;

/// The answer to a call of [`Pace::Task`] that is malformed, fails, or exceeds the limit of pending requests.
pub const REFUSED: &[u8] = &[0];

/// Where a call is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Immediately, on the thread that also carries the heartbeats.
    Inline,
    /// On another thread, because it takes time in proportion to the node's clients or shards, or waits for them.
    Blocking,
    /// By a task of the coordinator, because it waits for replicas or the disk.
    Task,
    /// By a coordinator task, for a [`Capture`] message.
    Capture,
}

impl Pace {
    pub(crate) fn of(message: &[u8]) -> Pace {
        match message {
            [
                CLIENTS | KEY_COUNTS | SETTINGS | SETTINGS_CHANGE | USAGE,
                ..,
            ] => Pace::Blocking,
            [
                POSITIONS | SAVE | BATCH | BATCH_WITH_RECEIPT | READ | ARCHIVE | CATCH_UP
                | AWAIT_RECEIPTS | ERASE,
                ..,
            ] => Pace::Task,
            _ => Pace::Inline,
        }
    }
}

/// A request to another node. Each variant is described as an instruction to the receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'m> {
    /// List the topics that have subscribers and match the pattern, if any. Answer: [`encode_names`].
    Names(TopicKind, Option<&'m [u8]>),
    /// Count the subscribers of these topics. Answer: [`encode_counts`].
    Counts(TopicKind, Vec<&'m [u8]>),
    /// Whether the sender has subscribers. See [`crate::pubsub`].
    Listening(bool),
    /// The sender has subscribers and is slow: for the reply to `PUBLISH`, count them from this [`Table`](crate::pubsub::Table) of
    /// subscribers by topic, instead of waiting for the sender's report.
    Subscriptions(&'m [u8]),
    /// Answer once you have reported to their publishers how many subscribers got each committed Pub/Sub message, or once you cannot.
    AwaitReceipts,
    /// Report your replicas' positions in these shards, after a sync if it is asked for. Answer: [`encode_positions`].
    Positions(bool, BTreeSet<ShardId>),
    /// Take snapshots that reach these indexes, one per shard. Answer: [`encode_saved`].
    Save(Vec<u64>),
    /// Erase the data deleted up to these indexes, one per shard. The second list is your answer to the previous such call: skip the work
    /// if your answer would be the same. Needs format 5. Answer: [`encode_erased`].
    Erase(Vec<u64>, Vec<u64>),
    /// Report your terms in these shards, and the read indexes of those that you lead. Answer: [`crate::read_index::answer`].
    Terms(Vec<ShardId>),
    /// Run these commands in your next batch. The fields are a seed; the client's number plus 1 if the simulator traces it, or else 0; and
    /// the commands in the log encoding. The module `arbiter` describes the answer.
    Batch(u64, u64, &'m [u8]),
    /// Like `Batch`, but have the shards record the outcome under an id (a *receipt*), so that the sender can learn it if you fail. The two
    /// extra fields are the epoch of that id, and a hash of the shards to which the sender routes the keys.
    BatchWithReceipt(u64, u64, u64, u64, &'m [u8]),
    /// Serve this batch of reads from your replica of the shard. The module `reads::remote` describes the answer.
    Read(ShardId, &'m [u8]),
    /// Run this request of the continuous backup, for its archive with this id. The module `archive::upload` has the requests and their
    /// answers.
    Archive(u64, &'m [u8]),
    /// Answer once you have delivered to your subscribers the earlier Pub/Sub messages and keyspace events of all shards, or after a
    /// timeout. See [`crate::pubsub::catch_up_all`].
    CatchUp,
    /// Adopt these settings, as [`keyspace::Settings::encode`] writes them.
    Settings(&'m [u8]),
    /// If your settings have this version, make these changes. Answer: 1 if the node has the result, or 0.
    SettingsChange(u64, Vec<(&'m str, Option<&'m [u8]>)>),
    /// Act on the client with this id. Answer: 1 if it was done, or 0.
    Client(ClientAction, u64),
    /// Record the sender's addresses and health.
    Announce(Announcement),
    /// A Sentinel lookup from this host is about to get your address as the master's, so treat the host's next connections as those of a
    /// Sentinel client. Answer: 1.
    Referral(IpAddr),
    /// A Sentinel lookup from this host is getting the list of replicas, so treat the host's next connections as those of a Sentinel
    /// client, which takes you for a replica unless you are the master.
    Listing(IpAddr),
    /// Run `CLIENT LIST` or `CLIENT KILL` on your clients, with these arguments from the subcommand on. Answer: [`ClientsAnswer`].
    Clients(Vec<&'m [u8]>),
    /// Merge the sender's state of `CLIENT PAUSE`.
    Pause(PauseAnnouncement),
    /// The sender has clients that run `MONITOR`: for a while, broadcast each command of your clients as a `Call`.
    Monitor,
    /// Show this line to your clients that run `MONITOR`.
    Call(&'m [u8]),
    /// Report how long your replica has not used a key. Answer: [`crate::idle_time::answer`].
    IdleTime(ShardId, Db, &'m [u8]),
    /// Record that a `SCAN` on the cluster port has begun under the assignment of slots to primaries that has this fingerprint. Answer: 1
    /// if a recent scan began under another assignment, so that this one must cover all slots; or 0.
    Scan(u64),
    /// Count the keys in your replicas of these shards. Answer: [`crate::key_counts::encode`].
    KeyCounts(BTreeSet<ShardId>),
    /// Report the version of the settings. Answer: the version, u64, from the leader of shard 0; 0 from others.
    SettingsVersion,
    /// Report your `redis.password`. Answer: [`NodePassword`], once the node has joined.
    Password,
    /// Report the requests that you have sampled. Answer: [`encode_usage`].
    Usage,
    /// These kinds of requests keep using several shards at once on the sender: show them in your status.
    Spanning(Usage),
    /// Show this sample of that node's load in your dashboard. It is a JSON object.
    Load(NodeId, &'m [u8]),
}

tagged!(Message<'a>, "call", {
    // Retired: 1, which published Pub/Sub messages without the log.
    2 => Names(kind, pattern: Pattern),
    3 => Counts(kind, names: Readable),
    4 => Listening(has_subscribers),
    5 => Subscriptions(table: Rest),
    POSITIONS => Positions(sync, shards: List),
    SAVE => Save(indexes: List),
    // Retired: 34, which asked for read indexes under a lease.
    BATCH => Batch(seed, client, commands: Rest),
    READ => Read(shard, argument: Rest),
    ARCHIVE => Archive(id, call: Rest),
    BATCH_WITH_RECEIPT => BatchWithReceipt(seed, client, epoch, digest, commands: Rest),
    CATCH_UP => CatchUp,
    AWAIT_RECEIPTS => AwaitReceipts,
    41 => Terms(shards: Readable<Varint>),
    ERASE => Erase(indexes: List, earlier: List),
    56 => Announce(announcement),
    57 => Referral(host: Mapped),
    58 => Listing(host: Mapped),
    SETTINGS => Settings(settings: Rest),
    65 => Client(action, id: Last),
    CLIENTS => Clients(arguments: Readable),
    67 => Pause(announcement),
    68 => Monitor,
    69 => Call(line: Rest),
    70 => IdleTime(shard, db, key: Rest),
    71 => Scan(assignment: Last),
    KEY_COUNTS => KeyCounts(shards: List),
    80 => SettingsVersion,
    81 => Password,
    SETTINGS_CHANGE => SettingsChange(version, changes: Repeated<Setting>),
    USAGE => Usage,
    91 => Spanning(usage),
    92 => Load(node, sample: Rest),
}, records: POSITIONS | SAVE | ERASE);

impl<'m> Message<'m> {
    /// Encodes the message for a call or a broadcast.
    pub fn encode(&self) -> Vec<u8> {
        Plain::encode(self)
    }

    /// `None` if the bytes are malformed or of a later version.
    pub fn decode(bytes: &'m [u8]) -> Option<Message<'m>> {
        Plain::decode(bytes, "call").ok()
    }
}

/// The answer to [`Message::Usage`].
pub fn encode_usage(usage: &Usage) -> Vec<u8> {
    Plain::encode(usage)
}

/// Decodes the output of [`encode_usage`].
pub fn decode_usage(bytes: &[u8]) -> Option<Usage> {
    Plain::decode(bytes, "usage").ok()
}

/// A request or an answer of a [`crate::capture`], which snapshots all shards at one moment for a backup. These messages are numbered
/// separately from `Message`, and travel between nodes as items of the kind `node::wire::Kind::Capture`.
///
/// Each variant's description begins with its kind number.
///
/// # Layout
/// Kind u8, the call's id u64, shard u32, two u64 arguments, then bytes to the end.
#[derive(Debug, PartialEq, Eq)]
pub enum Capture {
    /// 1: requests a read index. Answered by `Index` at the leader, and by `Redirect` elsewhere.
    ReadIndex,
    /// 10: answered by `Index` once the replica has applied this index and writes no snapshot for another capture.
    Ready(u64),
    /// 11: begins a snapshot at or after this index. Answered by `Index`, or by `Occupied` if another capture came first.
    Begin(u64),
    /// 2: opens the snapshot with this `Begin` id. Answered by `Index` once the snapshot is written.
    Open(u64),
    /// 3: reads an opened snapshot, given its `Begin` id and a chunk number. Answered by `Chunk`.
    Read(u64, u64),
    /// 4: closes a snapshot. Its call id is that of the `Begin`, and it gets no answer.
    Close,
    /// 5: a log index.
    Index(u64),
    /// 6: the leader to ask instead.
    Redirect(NodeId),
    /// 7: bytes of the file; empty past the end.
    Chunk(Vec<u8>),
    /// 8: why the request cannot be served now.
    Unavailable(String),
    /// 9: why the file cannot be written or read.
    Disk(String),
    /// 12: another capture is waiting for an older snapshot.
    Occupied,
}

impl Capture {
    fn fields(&self) -> (u8, u64, u64, &[u8]) {
        match self {
            Capture::ReadIndex => (1, 0, 0, &[]),
            Capture::Open(file) => (2, *file, 0, &[]),
            Capture::Read(file, chunk) => (3, *file, *chunk, &[]),
            Capture::Close => (4, 0, 0, &[]),
            Capture::Index(index) => (5, *index, 0, &[]),
            Capture::Redirect(node) => (6, node.0, 0, &[]),
            Capture::Chunk(bytes) => (7, 0, 0, bytes),
            Capture::Unavailable(reason) => (8, 0, 0, reason.as_bytes()),
            Capture::Disk(reason) => (9, 0, 0, reason.as_bytes()),
            Capture::Ready(index) => (10, *index, 0, &[]),
            Capture::Begin(index) => (11, *index, 0, &[]),
            Capture::Occupied => (12, 0, 0, &[]),
        }
    }

    pub(crate) fn is_answer(&self) -> bool {
        matches!(self.fields().0, 5..=9 | 12)
    }

    /// Encodes the message with its call id and shard.
    pub fn encode(&self, id: u64, shard: ShardId) -> Vec<u8> {
        let (kind, first, second, bytes) = self.fields();
        let [id, first, second] = [id, first, second].map(u64::to_le_bytes);
        let shard = shard.0.to_le_bytes();
        [&[kind][..], &id, &shard, &first, &second, bytes].concat()
    }

    /// Decodes the call id, the shard and the message. Returns `None` if the bytes are truncated, or of an unknown kind.
    pub fn decode(bytes: &[u8]) -> Option<(u64, ShardId, Capture)> {
        let mut it = Fields(bytes);
        let (kind, id): (u8, u64) = Pair::read(&mut it, "call").ok()?;
        let shard = it.read("shard").ok()?;
        let (first, second): (u64, u64) = Pair::read(&mut it, "arguments").ok()?;
        let text = || String::from_utf8_lossy(it.rest()).into_owned();
        let message = match kind {
            1 => Capture::ReadIndex,
            2 => Capture::Open(first),
            3 => Capture::Read(first, second),
            4 => Capture::Close,
            5 => Capture::Index(first),
            6 => Capture::Redirect(NodeId(first)),
            7 => Capture::Chunk(it.rest().to_vec()),
            8 => Capture::Unavailable(text()),
            9 => Capture::Disk(text()),
            10 => Capture::Ready(first),
            11 => Capture::Begin(first),
            12 => Capture::Occupied,
            _ => return None,
        };
        Some((id, shard, message))
    }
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
        let hash = self.password.as_ref().map(Password::text);
        <(Plain, OrZero)>::encode(&(self.name.as_bytes(), hash))
    }

    /// `None` for an empty or malformed answer.
    pub fn decode(bytes: &[u8]) -> Option<NodePassword> {
        let (name, hash): (&[u8], &[u8]) = Pair::decode(bytes, "password").ok()?;
        Some(NodePassword {
            name: String::from_utf8_lossy(name).into_owned(),
            password: Password::of_text(hash),
        })
    }
}

/// The answer to [`Message::Clients`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientsAnswer<'a> {
    /// Lines of `CLIENT LIST`.
    Lines(&'a str),
    /// The number of clients that were killed.
    Killed(u64),
    /// The text of an error reply.
    Error(&'a str),
}

tagged!(ClientsAnswer<'a>, "answer", { 1 => Lines(lines: Rest), 2 => Killed(count: Last), 3 => Error(text: Rest) });

impl<'a> ClientsAnswer<'a> {
    /// The bytes to send.
    pub fn encode(self) -> Vec<u8> {
        Plain::encode(&self)
    }

    /// `None` for malformed bytes.
    pub fn decode(bytes: &'a [u8]) -> Option<ClientsAnswer<'a>> {
        Plain::decode(bytes, "answer").ok()
    }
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

tagged!(TopicKind, "topic", { 0 => Channel, 1 => Pattern, 2 => Shard });

impl TopicKind {
    /// All kinds, in the order of their wire numbers.
    pub const ALL: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard];
}

/// An action on a client of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// End the client's blocking command as if by timeout.
    EndWait,
    /// End the client's blocking command with an error.
    Unblock,
    /// Close the client's connection.
    Kill,
}

tagged!(ClientAction, "action", { 0 => EndWait, 1 => Unblock, 2 => Kill });

/// The layout of an optional pattern: 1 and the pattern, or 0.
struct Pattern;

impl<'a> Layout<'a, Option<&'a [u8]>> for Pattern {
    fn put(pattern: &Option<&[u8]>, out: &mut Vec<u8>) {
        <(Flag, Optional)>::put(&(pattern.is_some(), *pattern), out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<Option<&'a [u8]>> {
        let is_present = Flag::read(fields, name)?;
        is_present.then(|| fields.read(name)).transpose()
    }
}

/// The layout of a setting change: 1, the name and the value, or 0 and the name for a removal.
struct Setting;

impl<'a> Layout<'a, (&'a str, Option<&'a [u8]>)> for Setting {
    fn put(setting: &(&str, Option<&[u8]>), out: &mut Vec<u8>) {
        Flag::put(&setting.1.is_some(), out);
        <(Record<Rest>, Optional)>::put(setting, out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<(&'a str, Option<&'a [u8]>)> {
        let (has_text, setting): (bool, _) = <(Flag, Record<Rest>)>::read(fields, name)?;
        Ok((setting, has_text.then(|| fields.read(name)).transpose()?))
    }
}

struct Varint;

impl Layout<'_, ShardId> for Varint {
    fn put(shard: &ShardId, out: &mut Vec<u8>) {
        varint::put(out, shard.0.into());
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<ShardId> {
        take_shard(&mut fields.0).ok_or(DecodeError::Value(name))
    }
}

/// An IPv6 or IPv4-mapped address, 16 bytes.
struct Mapped;

impl Layout<'_, IpAddr> for Mapped {
    fn put(host: &IpAddr, out: &mut Vec<u8>) {
        out.extend(match host {
            IpAddr::V4(host) => host.to_ipv6_mapped().octets(),
            IpAddr::V6(host) => host.octets(),
        });
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<IpAddr> {
        Ok(IpAddr::from(fields.array::<16>(name)?).to_canonical())
    }
}

/// The answer to [`Message::Counts`].
pub fn encode_counts(counts: impl Iterator<Item = usize>) -> Vec<u8> {
    let mut out = Vec::new();
    counts.for_each(|count| Plain::put(&u32::try_from(count).unwrap_or(u32::MAX), &mut out));
    out
}

/// Adds the output of [`encode_counts`] to `sums`.
pub fn add_counts(answer: &[u8], sums: &mut [i64]) {
    for (sum, count) in sums.iter_mut().zip(answer.as_chunks::<4>().0) {
        *sum += i64::from(u32::from_le_bytes(*count));
    }
}

/// The answer to [`Message::Names`].
pub fn encode_names(names: &BTreeSet<Vec<u8>>) -> Vec<u8> {
    <Repeated>::encode(&Vec::from_iter(names.iter().map(Vec::as_slice)))
}

/// Adds the output of [`encode_names`] to `names`.
pub fn add_names(answer: &[u8], names: &mut BTreeSet<Vec<u8>>) {
    let all: Vec<&[u8]> = <Readable>::decode(answer, "names").unwrap_or_default();
    names.extend(all.into_iter().map(<[u8]>::to_vec));
}

/// The answer to [`Message::Client`], [`Message::Referral`] and [`Message::Scan`].
pub fn encode_done(is_done: bool) -> Vec<u8> {
    vec![u8::from(is_done)]
}

/// The answer to [`Message::SettingsVersion`].
pub fn encode_version(version: Option<u64>) -> Vec<u8> {
    version.map_or_else(|| vec![0], |version| version.to_le_bytes().into())
}

/// Decodes the output of [`encode_version`].
pub fn decode_version(answer: &[u8]) -> Option<u64> {
    answer.try_into().ok().map(u64::from_le_bytes)
}

/// The answer to [`Message::Positions`].
pub fn encode_positions(positions: &BTreeMap<ShardId, Position>) -> Vec<u8> {
    <Record<List>>::encode(positions)
}

/// Decodes the output of [`encode_positions`].
pub fn decode_positions(answer: &[u8]) -> Option<BTreeMap<ShardId, Position>> {
    <Record<List>>::decode(answer, "positions").ok()
}

/// An error, which is empty for none, and the saved shards.
type Saved = Record<(Plain, List)>;

/// The answer to [`Message::Save`].
pub fn encode_saved(outcome: Result<Vec<ShardId>, String>) -> Vec<u8> {
    Saved::encode(&match outcome {
        Ok(saved) => (String::new(), saved),
        Err(error) => (error, Vec::new()),
    })
}

/// Decodes the output of [`encode_saved`].
///
/// # Errors
/// The node's error, or why the answer is malformed.
pub fn decode_saved(answer: &[u8]) -> Result<Vec<ShardId>, String> {
    let decoded: Decoded<(String, _)> = Saved::decode(answer, "save reply");
    let (error, saved) = decoded.map_err(|error| error.to_string())?;
    error.is_empty().then_some(saved).ok_or(error)
}

/// The answer to [`Message::Erase`]: an error, which is empty for none, and two numbers for each shard: the id of the node's replica, and
/// the index of the snapshot that it last received or started from. The caller compares them between calls, to notice a replica that must
/// be erased again.
pub fn encode_erased(outcome: Result<Vec<u64>, String>) -> Vec<u8> {
    Saved::encode(&match outcome {
        Ok(origins) => (String::new(), origins),
        Err(error) => (error, Vec::new()),
    })
}

/// Decodes the output of [`encode_erased`].
///
/// # Errors
/// The node's error, or why the answer is malformed.
pub fn decode_erased(answer: &[u8]) -> Result<Vec<u64>, String> {
    let decoded: Decoded<(String, _)> = Saved::decode(answer, "erase reply");
    let (error, origins) = decoded.map_err(|error| error.to_string())?;
    error.is_empty().then_some(origins).ok_or(error)
}

pub(crate) fn take_shard(bytes: &mut &[u8]) -> Option<ShardId> {
    varint::take(bytes).ok()?.try_into().ok().map(ShardId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_bytes_of_format_1() {
        let cases: [(Message<'_>, &[u8]); 5] = [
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
                Message::Terms(vec![ShardId(1), ShardId(300)]),
                b"\x29\x01\xac\x02",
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
    fn calls_and_answers_keep_their_bytes() {
        use base::{SlotMap, SlotRange, Timestamp};

        use crate::cluster::{Role, Roles};
        use crate::pause::{Mode, Pauses};
        use crate::pins::check;
        use crate::sentinel::{Endpoints, Health};

        let (mut pauses, at) = (Pauses::default(), Timestamp::from_millis);
        pauses.end(at(11));
        pauses.begin(Mode::Writes, 20, at(12));
        pauses.begin(Mode::All, 30, at(13));
        let slots = SlotMap::even(2).with_owner(SlotRange::new(0, 1).unwrap(), ShardId(1));
        let roles = [(2, 3, true), (4, 5, false)]
            .map(|(shard, term, leads)| (ShardId(shard), Role { term, leads }));
        let announce = |health, cluster: [Option<u16>; 2]| {
            Message::Announce(Announcement {
                node: NodeId(6),
                run_id: "r".into(),
                endpoints: Endpoints {
                    host: "h".into(),
                    client: [Some(7), Some(8)],
                    sentinel: [Some(9), None],
                    cluster,
                },
                was_named: false,
                health,
                roles: Roles::new(&slots, roles),
            })
        };
        let mut usage = Usage::default();
        let (stems, is_entangled) = (vec![base::Prefix::stem_of(b"a:1")], true);
        let (requests, spanning) = (7, 8);
        usage.add(
            base::usage::Shape {
                stems,
                is_entangled,
            },
            base::usage::Count { requests, spanning },
        );
        let calls = [
            Message::Names(TopicKind::Pattern, None),
            Message::Names(TopicKind::Shard, Some(b"*")),
            Message::Counts(TopicKind::Channel, vec![b"a", b"b"]),
            Message::Positions(true, [ShardId(7), ShardId(8)].into()),
            Message::Save(vec![7, 8]),
            Message::Terms(vec![ShardId(1), ShardId(300)]),
            Message::Settings(b"xy"),
            Message::SettingsChange(7, vec![("a", Some(b"b")), ("c", None)]),
            Message::Client(ClientAction::EndWait, 7),
            Message::Client(ClientAction::Unblock, 7),
            Message::Client(ClientAction::Kill, 7),
            announce(Health::Down, [None; 2]),
            announce(Health::Partial, [None, Some(10)]),
            announce(Health::Serving, [Some(10), Some(11)]),
            Message::Referral([10, 2, 3, 4].into()),
            Message::Referral([1_u16, 2, 3, 4, 5, 6, 7, 8].into()),
            Message::Clients(vec![b"list", b"id"]),
            Message::Pause(pauses.announce(at(14))),
            Message::Monitor,
            Message::Call(b"line"),
            Message::IdleTime(ShardId(7), Db::new(8), b"key"),
            Message::Scan(7),
            Message::SettingsVersion,
            Message::Password,
            Message::Batch(7, 8, b"commands"),
            Message::BatchWithReceipt(7, 8, 9, 10, b"commands"),
            Message::Usage,
            Message::Spanning(usage),
            Message::Read(ShardId(3), b"argument"),
            Message::Archive(7, b"call"),
            Message::Listing([10, 2, 3, 4].into()),
            Message::KeyCounts([ShardId(7)].into()),
            Message::Listening(true),
            Message::Load(NodeId(7), b"{}"),
            Message::Subscriptions(b"table"),
            Message::AwaitReceipts,
            Message::Erase(vec![7, 8], vec![9]),
        ];
        check("calls", calls.map(|it| it.encode()), |bytes| {
            Some(Message::decode(bytes)?.encode())
        });

        let answers = [
            ClientsAnswer::Lines("l"),
            ClientsAnswer::Killed(7),
            ClientsAnswer::Error("e"),
        ];
        check("clients", answers.map(ClientsAnswer::encode), |bytes| {
            Some(ClientsAnswer::decode(bytes)?.encode())
        });
        let positions = [7, 8].map(|shard| (ShardId(shard), Position::default()));
        check(
            "positions",
            [encode_positions(&positions.into())],
            |bytes| Some(encode_positions(&decode_positions(bytes)?)),
        );
        let saved = encode_saved(Ok(vec![ShardId(7), ShardId(8)]));
        check("saved", [saved], |bytes| {
            Some(encode_saved(Ok(decode_saved(bytes).ok()?)))
        });
        assert_eq!(
            encode_saved(Err("e".into())),
            b"\x09\0\0\0\x01\0\0\0e\0\0\0\0"
        );
        let names = [b"a".to_vec(), b"bc".to_vec()].into();
        assert_eq!(encode_names(&names), b"\x01\0\0\0a\x02\0\0\0bc");
        let passwords = [&b""[..], b"#0102"].map(|text| {
            let (name, password) = ("n".into(), Password::of_text(text));
            NodePassword { name, password }.encode()
        });
        check("passwords", passwords, |bytes| {
            Some(NodePassword::decode(bytes)?.encode())
        });
    }

    #[test]
    fn every_kind_of_capture_round_trips_and_truncation_is_refused() {
        let mut known = 0;
        for kind in 0..=u8::MAX {
            let bytes: Vec<u8> = [kind].into_iter().chain(1..40).collect();
            assert!((0..29).all(|len| Capture::decode(&bytes[..len]).is_none()));
            if let Some((id, shard, message)) = Capture::decode(&bytes) {
                let again = message.encode(id, shard);
                assert_eq!(again[..13], bytes[..13]);
                assert_eq!(Capture::decode(&again), Some((id, shard, message)));
                known += 1;
            }
        }
        assert_eq!(known, 12);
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
