//! The filters of CLIENT LIST and CLIENT KILL: those of Redis and Valkey, and `NODE`.

use std::collections::BTreeSet;
use std::mem::discriminant;

use engine::Reply;

use super::list::{capabilities, flags, node_name};
use crate::clients::Client;
use crate::session::handlers::argument::{SYNTAX, is, parse_integer, refusal, shown};
use crate::shared::Shared;

/// The letters that `FLAGS` accepts. Some never match a client of this server.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

const INVALID_ID: Reply<'static> = refusal("ERR Invalid client ID");

/// The subcommand that filters are for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    List,
    Kill,
}

/// Selects the clients that pass every filter.
pub(super) struct Filters<'a> {
    /// Each filter, with whether it is negated.
    all: Vec<(Filter<'a>, bool)>,
    /// `SKIPME`.
    pub(super) skips_caller: bool,
}

enum Filter<'a> {
    Ids(BTreeSet<i64>),
    Type(ClientType),
    User(&'a [u8]),
    Address(&'a [u8]),
    LocalAddress(&'a [u8]),
    Ip(&'a [u8]),
    Name(&'a [u8]),
    LibraryName(&'a [u8]),
    LibraryVersion(&'a [u8]),
    Db(i64),
    Flags(&'a [u8]),
    Capabilities(&'a [u8]),
    Node(&'a [u8]),
    /// A minimum in seconds, as is `Idle`.
    Age(u64),
    Idle(u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    PubSub,
    /// No client is a replica or a primary: nodes replicate over their own connections.
    Replication,
}

impl<'a> Filters<'a> {
    /// Reads the arguments after the subcommand.
    pub(super) fn parse(
        action: Action,
        mut options: &[&'a [u8]],
        db_count: usize,
    ) -> Result<Filters<'a>, Reply<'static>> {
        let mut filters = Filters {
            all: Vec::new(),
            skips_caller: action == Action::Kill,
        };
        if let (Action::Kill, [address]) = (action, options) {
            filters.skips_caller = false;
            filters.add(Filter::Address(address), false);
            return Ok(filters);
        }
        let mut follows_ids = false;
        while let [option, rest @ ..] = options {
            let unknown = match action == Action::List && follows_ids {
                true => INVALID_ID,
                false => SYNTAX,
            };
            let [value, after @ ..] = rest else {
                return Err(unknown);
            };
            options = after;
            let option = option.to_ascii_lowercase();
            let word = option.strip_prefix(b"not-").unwrap_or(&option);
            let is_negated = word.len() < option.len();
            follows_ids = word == b"id";
            let filter = match word {
                b"id" => {
                    let ids: Vec<i64> = rest.iter().map_while(|id| parse_integer(id)).collect();
                    options = &rest[ids.len()..];
                    if action == Action::Kill && ids.iter().min().is_none_or(|id| *id < 1) {
                        return Err(refusal("ERR client-id should be greater than 0"));
                    }
                    if ids.is_empty() {
                        return Err(INVALID_ID);
                    }
                    Filter::Ids(ids.into_iter().collect())
                }
                b"type" => Filter::Type(client_type(value)?),
                b"user" => Filter::User(value),
                b"addr" => Filter::Address(value),
                b"laddr" => Filter::LocalAddress(value),
                b"ip" => Filter::Ip(value),
                b"name" => Filter::Name(value),
                b"lib-name" => Filter::LibraryName(value),
                b"lib-ver" => Filter::LibraryVersion(value),
                b"node" => Filter::Node(value),
                b"db" => Filter::Db(db(
                    value,
                    if is_negated { "NOT-DB" } else { "DB" },
                    db_count,
                )?),
                b"flags" => Filter::Flags(letters(value, FLAGS, "flags", is_negated)?),
                b"capa" => Filter::Capabilities(letters(value, b"r", "capa", is_negated)?),
                _ if is_negated => return Err(unknown),
                b"maxage" => Filter::Age(seconds(value, "maxage")?),
                b"idle" => Filter::Idle(seconds(value, "idle")?),
                b"skipme" if is(value, "yes") || is(value, "no") => {
                    filters.skips_caller = is(value, "yes");
                    continue;
                }
                _ => return Err(unknown),
            };
            filters.add(filter, is_negated);
        }
        Ok(filters)
    }

    /// A repeated filter replaces the earlier one, except that ids add up.
    fn add(&mut self, filter: Filter<'a>, is_negated: bool) {
        let earlier = self.all.iter_mut().find(|(earlier, negated)| {
            discriminant(earlier) == discriminant(&filter) && *negated == is_negated
        });
        match (earlier, filter) {
            (Some((Filter::Ids(ids), _)), Filter::Ids(more)) => ids.extend(more),
            (Some((earlier, _)), filter) => *earlier = filter,
            (None, filter) => self.all.push((filter, is_negated)),
        }
    }

    /// Refuses a user that does not exist.
    pub(super) fn check_users(&self, shared: &Shared) -> Result<(), Reply<'static>> {
        for (filter, _) in &self.all {
            if let Filter::User(name) = filter
                && shared.users.get(&String::from_utf8_lossy(name)).is_none()
            {
                return Err(Reply::error(format_args!(
                    "ERR No such user '{}'",
                    shown(name)
                )));
            }
        }
        Ok(())
    }

    /// Whether a client of another node can match.
    pub(super) fn reaches_others(&self, shared: &Shared) -> bool {
        self.all.iter().all(|filter| match filter {
            (Filter::Ids(ids), false) => {
                ids.iter().any(|id| shared.clients.is_elsewhere(*id as u64))
            }
            _ => true,
        })
    }

    /// The id, if the only filter is a single id.
    pub(super) fn only_id(&self) -> Option<u64> {
        match &self.all[..] {
            [(Filter::Ids(ids), false)] if ids.len() == 1 => u64::try_from(*ids.first()?).ok(),
            _ => None,
        }
    }

    pub(super) fn pass(&self, client: &Client, shared: &Shared) -> bool {
        let mut all = self.all.iter();
        all.all(|(filter, is_negated)| filter.matches(client, shared) != *is_negated)
    }
}

impl Filter<'_> {
    fn matches(&self, client: &Client, shared: &Shared) -> bool {
        let has_all =
            |own: &str, wanted: &[u8]| wanted.iter().all(|letter| own.as_bytes().contains(letter));
        match *self {
            Filter::Ids(ref ids) => ids.contains(&(client.id as i64)),
            Filter::Type(wanted) => match client.subscriptions() {
                [0, 0, 0] => wanted == ClientType::Normal,
                _ => wanted == ClientType::PubSub,
            },
            Filter::User(name) => client.info().user.as_bytes() == name,
            Filter::Address(address) => client.address.to_string().as_bytes() == address,
            Filter::LocalAddress(address) => client.local_address.to_string().as_bytes() == address,
            Filter::Ip(ip) => {
                let address = client.address;
                address.port() != 0 && address.ip().to_string().as_bytes() == ip
            }
            Filter::Name(name) => client.info().name.as_bytes() == name,
            Filter::LibraryName(name) => client.info().library_name.as_bytes() == name,
            Filter::LibraryVersion(version) => client.info().library_version.as_bytes() == version,
            Filter::Db(db) => client.counters.db.get() as i64 == db,
            Filter::Flags(wanted) => has_all(&flags(client, shared), wanted),
            Filter::Capabilities(wanted) => has_all(capabilities(client), wanted),
            Filter::Node(name) => node_name(shared).as_bytes() == name,
            Filter::Age(least) => shared.now().since(client.since).as_secs() >= least,
            Filter::Idle(least) => shared.now().since(client.active()).as_secs() >= least,
        }
    }
}

fn client_type(kind: &[u8]) -> Result<ClientType, Reply<'static>> {
    match &kind.to_ascii_lowercase()[..] {
        b"normal" => Ok(ClientType::Normal),
        b"pubsub" => Ok(ClientType::PubSub),
        b"replica" | b"slave" | b"master" | b"primary" => Ok(ClientType::Replication),
        _ => Err(Reply::error(format_args!(
            "ERR Unknown client type '{}'",
            shown(kind)
        ))),
    }
}

fn integer(value: &[u8], option: &str) -> Result<i64, Reply<'static>> {
    parse_integer(value).ok_or_else(|| {
        Reply::error(format_args!(
            "ERR {option} is not an integer or out of range"
        ))
    })
}

fn seconds(value: &[u8], option: &str) -> Result<u64, Reply<'static>> {
    match u64::try_from(integer(value, option)?) {
        Ok(seconds @ 1..) => Ok(seconds),
        _ => Err(Reply::error(format_args!(
            "ERR {option} should be greater than 0"
        ))),
    }
}

fn db(value: &[u8], option: &str, count: usize) -> Result<i64, Reply<'static>> {
    let (number, last) = (integer(value, option)?, count as i64 - 1);
    match (0..=last).contains(&number) {
        true => Ok(number),
        false => Err(Reply::error(format_args!(
            "ERR {option} number should be between 0 and {last}"
        ))),
    }
}

fn letters<'v>(
    value: &'v [u8],
    known: &[u8],
    option: &str,
    is_negated: bool,
) -> Result<&'v [u8], Reply<'static>> {
    if value.iter().all(|letter| known.contains(letter)) {
        return Ok(value);
    }
    let which = match is_negated {
        true => format!("NOT-{}", option.to_uppercase()),
        false => "provided".into(),
    };
    Err(Reply::error(format_args!(
        "ERR Unknown {option} found in the {which} filter: {}",
        shown(value)
    )))
}
