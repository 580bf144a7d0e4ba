//! Runs the steps of `FT.AGGREGATE` on the hits of all shards, and stores the remaining rows of a cursor at shard 0.

use std::time::Duration;

use base::Feature;
use base::layout::{Layout, Plain};
use engine::Reply;
use engine::argument::{is, parse_integer};
use engine::searching::{ANSWER_BYTES, CURSOR, Call, CursorCall, Page};
use search::Work;
use search::aggregate::{Aggregation, Rows};

use super::{Defaults, Merged, Outcome, Searcher, Stop, Target, replies};
use crate::cross::TransactionHost;
use crate::host::{META, call};
use crate::refusals;

/// The aggregation yields to other connections after this many steps of `Work`, each of about 10 ns.
const SLICE_STEPS: u64 = 500_000;
/// Cursor ids have only this many bits, because some clients store them as doubles.
const CURSOR_BITS: u32 = 53;

impl<H: TransactionHost> Searcher<'_, H> {
    pub(super) async fn aggregate(
        &mut self,
        target: &Target,
        (aggregation, whole): (&Aggregation, &Call),
        mut merged: Merged,
    ) -> Outcome {
        let steps = whole.steps_max(Defaults::of(&self.known).request_steps);
        let failed = |error: search::Error| Stop::Reply(Reply::error(error));
        let (mut pipeline, mut work) = (aggregation.start(ANSWER_BYTES), Work::within(steps));
        pipeline.set_matches(merged.found.total);
        let ((mut pieces, mut packed, mut hits), mut paused_at) = (merged.take_hits(whole), steps);
        let Rows { total, mut rows } = loop {
            if let Some(row) = packed.next() {
                let row = row.map_err(|_| shard::Refusal::Busy)?;
                pipeline.push_row(row, &mut work).map_err(failed)?;
            } else if let Some(hit) = hits.next() {
                let hit = hit.map_err(|_| shard::Refusal::Busy)?;
                pipeline.push(hit, &mut work).map_err(failed)?;
            } else if let Some(piece) = pieces.next() {
                let piece = piece.map_err(|_| shard::Refusal::Busy)?;
                pipeline.push_piece(piece, &mut work).map_err(failed)?;
            } else if let Some(rows) = pipeline.finish(&mut work).map_err(failed)? {
                break rows;
            }
            if !self.memory.hold(self.host, pipeline.memory_bytes()) {
                return Err(Stop::Reply(self.memory.refuse(self.host)));
            }
            if paused_at - work.left() >= SLICE_STEPS {
                paused_at = work.left();
                self.host.sleep(Duration::from_micros(1)).await;
            }
        };
        drop((pieces, packed, hits));
        drop(merged);
        let Some(cursor) = aggregation.cursor else {
            return Ok(replies::rows(total, &rows, self.is_resp3)?);
        };
        let (first, mut id) = (rows.take_first(cursor.count, usize::MAX), 0);
        if !rows.is_empty() {
            id = (self.rng.draw() >> (u64::BITS - CURSOR_BITS)).max(1);
            let open = CursorCall::Open(cursor.count as u64, cursor.idle_ms, rows);
            self.call_cursor(id, target, open).await?;
        }
        Ok(replies::page(
            replies::rows(total, &first, self.is_resp3)?,
            id,
        ))
    }

    /// Whether shard 0 notices outdated definitions when a cursor is used.
    pub(super) fn cursors_check_definitions(&self) -> bool {
        self.host.has_feature(Feature::ManyIndexes)
    }

    /// `FT.CURSOR READ` and `DEL`.
    pub(super) async fn use_cursor(&mut self, args: &[&[u8]]) -> Outcome {
        let positive = |arg, refusal| {
            let number = parse_integer(arg)
                .filter(|it| *it > 0)
                .map(i64::cast_unsigned);
            number.ok_or(Stop::Unless(refusals::text(refusal)))
        };
        // All attempts have one nonce: a request that finds the definitions outdated may have run once before they changed.
        let (target, nonce) = (self.target(args[2])?, self.rng.clone().draw());
        let id = positive(args[3], "Cursor not found")?;
        let count = match args[4..] {
            [] if is(args[1], "del") => {
                return self
                    .call_cursor(id, &target, CursorCall::Close(nonce))
                    .await;
            }
            [] => 0,
            [option, count] if is(option, "count") => {
                positive(count, "ERR COUNT must be a positive integer")?
            }
            _ => return Err(Stop::Unless(refusals::text("ERR syntax error"))),
        };
        let page = match self
            .call_cursor(id, &target, CursorCall::Read(nonce, count))
            .await?
        {
            Reply::Bulk(page) => Plain::decode(&page, "page").ok(),
            _ => None,
        };
        let Page { is_last, rows } = page.ok_or(shard::Refusal::Busy)?;
        let rows = replies::rows(rows.len() as u64, &rows, self.is_resp3)?;
        Ok(replies::page(rows, if is_last { 0 } else { id }))
    }

    async fn call_cursor(&self, id: u64, target: &Target, request: CursorCall) -> Outcome {
        let checks = self.cursors_check_definitions() && !matches!(request, CursorCall::Open(..));
        let (encoded, version) = (Plain::encode(&request), self.known.version().to_le_bytes());
        drop(request);
        let args = [
            &id.to_le_bytes()[..],
            target.name.as_bytes(),
            &encoded,
            &version,
        ];
        match call(self.host, META, &CURSOR, &args[..3 + usize::from(checks)]).await {
            error @ Reply::Error(_) => Err(Stop::Reply(error)),
            Reply::Null => Err(Stop::Unless(refusals::reply(shard::Refusal::Busy))),
            reply => Ok(reply),
        }
    }
}
