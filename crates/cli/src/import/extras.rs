//! What only a snapshot shows of a running server: the whole definitions of its search indexes, and KeyDB's TTLs of members.

use std::io::BufReader;
use std::sync::OnceLock;

use anyhow::{Context, Result, bail};
use rdb::{File, Part, SearchIndexes};

use super::replica::{Event, Replica};
use crate::control::Target;
use crate::progress;

/// Those of one server. It is asked for a snapshot at most once, when they are first needed.
#[derive(Default)]
pub(crate) struct Extras(OnceLock<Result<Found, String>>);

/// The parts of a snapshot that commands do not return.
#[derive(Default)]
pub(super) struct Found {
    pub(super) indexes: SearchIndexes,
    /// The databases and names of the keys whose members have TTLs.
    pub(super) member_ttls: Vec<(u64, Vec<u8>)>,
}

impl Extras {
    /// For a snapshot that was loaded, and whose other parts are accounted for.
    pub(super) fn of_indexes(indexes: SearchIndexes) -> Extras {
        let member_ttls = Vec::new();
        Extras(OnceLock::from(Ok(Found {
            indexes,
            member_ttls,
        })))
    }

    /// Without asking the server.
    pub(super) fn known(&self) -> Option<&Found> {
        self.0.get()?.as_ref().ok()
    }

    /// The error is the reason why the server gives no snapshot.
    pub(super) fn get(&self, server: &Target) -> Result<&Found, &String> {
        let fetch = || fetch(server).map_err(|error| format!("{error:#}"));
        self.0.get_or_init(fetch).as_ref()
    }
}

fn fetch(server: &Target) -> Result<Found> {
    progress::note(&format!(
        "reading a snapshot of {server} for what its commands do not show"
    ));
    let event = Replica::attach(server.clone(), None).events.recv();
    let file = match event.context("the connection has ended")? {
        Event::Snapshot(file, _) => file,
        Event::Lost(error) => return Err(error),
        Event::Refused(_) | Event::Continued(_) => bail!("it refuses PSYNC or REPLCONF"),
    };
    let (mut file, mut found) = (File::open(BufReader::new(file))?, Found::default());
    file.skip_values();
    while let Some(part) = file.next_part()? {
        match part {
            Part::SearchIndexes(indexes) => found.indexes.join(indexes),
            Part::MemberTtls(db, key) => found.member_ttls.push((db, key)),
            _ => {}
        }
    }
    Ok(found)
}
