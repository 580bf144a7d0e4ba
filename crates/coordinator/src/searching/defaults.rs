//! The `search-*` settings. Shards do not have them: the coordinator writes them into the call, so all shards interpret it identically.

use std::str::FromStr;

use engine::searching::{Call, DEFAULT_DIALECT, RESULTS_MAX};
use keyspace::{Limits, Settings};
use search::Error;
use search::schema::Schema;

/// The values for options that a call omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Defaults {
    pub(super) dialect: u8,
    /// A query's time limit (`search-timeout`), in milliseconds as decimal text.
    timeout: Vec<u8>,
    results_max: usize,
    /// The limit on the work of one request (`request-max-steps`). Shards have this setting too, so it is not written into the call.
    pub(super) request_steps: u64,
}

fn number<T: FromStr>(settings: &Settings, name: &str) -> Option<T> {
    str::from_utf8(settings.get(name)?).ok()?.parse().ok()
}

impl Defaults {
    /// Reads the defaults from the settings.
    pub fn of(settings: &Settings) -> Defaults {
        let dialect = number(settings, "search-default-dialect");
        Defaults {
            dialect: (dialect.filter(|it| (1..=4).contains(it))).unwrap_or(DEFAULT_DIALECT),
            timeout: settings.get("search-timeout").unwrap_or(b"5000").to_vec(),
            results_max: number(settings, "search-max-search-results").unwrap_or(RESULTS_MAX),
            request_steps: number(settings, "request-max-steps")
                .unwrap_or(Limits::default().request_max_steps),
        }
    }

    /// Reads a call as [`Call::parse`] does. Also returns its arguments with the defaults added as explicit options, to be sent to the
    /// shards.
    pub(super) fn parse<'a>(
        &'a self,
        args: &[&'a [u8]],
        schema: &Schema,
    ) -> Result<(Call, Vec<&'a [u8]>), Error> {
        let dialect = &b"1234"[usize::from(self.dialect) - 1..][..1];
        // The client's own options follow, and override these.
        let options: [&[u8]; 4] = [b"dialect", dialect, b"timeout", &self.timeout];
        let explicit = [&args[..3], &options, &args[3..]].concat();
        // An error may name an argument's position, so parse the client's original arguments again to get the right one.
        let call = Call::parse(&explicit, schema)
            .map_err(|error| (Call::parse_in(self.dialect, args, schema).err()).unwrap_or(error))?;
        match &call {
            Call::Search(it) if it.offset + it.count > self.results_max => Err(Error::Invalid(
                format!("LIMIT exceeds maximum of {}", self.results_max),
            )),
            _ => Ok((call, explicit)),
        }
    }
}
