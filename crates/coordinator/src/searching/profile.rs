//! `FT.PROFILE`: a search or aggregation, with the times of its phases.
//!
//! The reply has the shape of a standalone Redis 8, in which `Shards` has one entry. Times are in milliseconds, by the coordinator's clock.

use std::time::Duration;

use engine::Reply;
use engine::argument::is;
use engine::searching::Call;

use super::replies::{self, bulk, integer, map};
use super::{Defaults, Outcome, Searcher, Stop};
use crate::cross::TransactionHost;
use crate::refusals;

const fn refusal(text: &'static str) -> Stop {
    Stop::Reply(refusals::text(text))
}

/// The call that is profiled, and whether `LIMITED` was given.
fn profiled<'a>(args: &[&'a [u8]]) -> Outcome<(Vec<&'a [u8]>, bool)> {
    let name: &[u8] = match args[2] {
        kind if is(kind, "search") => b"ft.search",
        kind if is(kind, "aggregate") => b"ft.aggregate",
        _ => return Err(refusal("No `SEARCH` or `AGGREGATE` provided")),
    };
    let is_limited = is(args[3], "limited");
    match &args[3 + usize::from(is_limited)..] {
        [keyword, rest @ ..] if is(keyword, "query") && !rest.is_empty() => {
            Ok(([&[name, args[1]], rest].concat(), is_limited))
        }
        _ => Err(refusal("The QUERY keyword and a query are expected")),
    }
}

fn millis(time: Duration) -> Reply<'static> {
    Reply::Double(time.as_micros() as f64 / 1000.0)
}

fn phase(name: &'static str, time: Duration, count: u64) -> Reply<'static> {
    map([
        ("Type", Reply::Simple(name)),
        ("Time", millis(time)),
        ("Counter", integer(count)),
    ])
}

impl<H: TransactionHost> Searcher<'_, H> {
    pub(super) async fn profile(&mut self, args: &[&[u8]]) -> Outcome {
        let (args, is_limited) = profiled(args)?;
        let (host, began) = (self.host, self.host.monotonic());
        let (target, defaults) = (self.target(args[1])?, Defaults::of(&self.known));
        let (call, args) = defaults.parse(&args, &target.schema)?;
        if matches!(&call, Call::Aggregate(it) if it.cursor.is_some()) {
            return Err(refusal("FT.PROFILE does not support cursor"));
        }
        let parsed_at = host.monotonic();
        let merged = self.find(&target, &call, &args).await?;
        let (found_at, total, hits) = (host.monotonic(), merged.found.total, merged.count());
        let (query, last_phase, results) = match &call {
            Call::Search(it) => (
                &it.query,
                "Reply",
                replies::search(it, merged.found, self.is_resp3),
            ),
            Call::Aggregate(it) => {
                let rows = self.aggregate(&target, (it, &call), merged);
                (&it.query, "Aggregation", rows.await?)
            }
            Call::Tags(_) => unreachable!("only searches and aggregations are profiled"),
        };
        let ended_at = host.monotonic();
        let phases = vec![
            phase("Index", found_at.saturating_sub(parsed_at), total),
            phase(last_phase, ended_at.saturating_sub(found_at), hits),
        ];
        let mut report = vec![
            ("Total profile time", millis(ended_at.saturating_sub(began))),
            ("Parsing time", millis(parsed_at.saturating_sub(began))),
            ("Result processors profile", Reply::Array(phases)),
        ];
        if !is_limited {
            let lines = query.explain(&target.schema);
            report.push((
                "Query plan",
                Reply::Array(lines.lines().map(bulk).collect()),
            ));
        }
        let profile = map([
            ("Shards", Reply::Array(vec![map(report)])),
            ("Coordinator", map([])),
        ]);
        Ok(match self.is_resp3 {
            true => map([("Results", results), ("Profile", profile)]),
            false => Reply::Array(vec![results, profile]),
        })
    }
}
