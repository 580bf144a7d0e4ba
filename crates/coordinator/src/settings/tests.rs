use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::SlotMap;
use shard::{Commands, Response, Ticket};

use super::*;
use crate::futures::Timers;

const DELTA: &[u8] = b"delta";

/// Shard 1 answers last, and lacks the version on which the delta is based.
#[derive(Default)]
struct Shards {
    got_all_settings: RefCell<Vec<ShardId>>,
}

impl Timers for Shards {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> {
        std::future::pending()
    }
}

impl Host for Shards {
    async fn submit(&self, shard: ShardId, commands: Commands) -> Response {
        let (is_delta, lags) = (commands.call().2[1] == DELTA, shard == ShardId(1));
        let mut is_delayed = lags;
        poll_fn(|context| {
            context.waker().wake_by_ref();
            match std::mem::take(&mut is_delayed) {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        })
        .await;
        (self.got_all_settings.borrow_mut()).extend((!is_delta).then_some(shard));
        let reply = if is_delta && lags {
            Reply::Null
        } else {
            Reply::Ok
        };
        Response {
            ticket: Ticket(0),
            outcome: Ok(vec![reply]),
            commands,
        }
    }

    async fn wait(&self, _: ShardId, _: Commands, _: impl Future<Output = ()>) -> Response {
        unreachable!("settings have no blocking command")
    }

    async fn broadcast(&self, _: &[u8]) -> Vec<Vec<u8>> {
        unreachable!("only shards are updated")
    }

    fn adopt_settings(&self, _: Settings) {}

    fn routing(&self) -> Rc<SlotMap> {
        Rc::new(SlotMap::even(4))
    }

    fn adopt_slots(&self, _: &SlotMap) {}
}

#[test]
fn the_shard_that_lags_gets_all_settings_whenever_it_answers() {
    let (shards, settings, delta) = (Shards::default(), Settings::default(), [DELTA.to_vec()]);
    let mut update = pin!(update_shards(&shards, 4, &settings, Some(&delta)));
    let mut context = Context::from_waker(Waker::noop());
    assert!((0..10).any(|_| update.as_mut().poll(&mut context).is_ready()));
    assert_eq!(*shards.got_all_settings.borrow(), [ShardId(1)]);
}
