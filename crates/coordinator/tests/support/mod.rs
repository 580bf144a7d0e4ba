//! Helpers for the tests of whole requests.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use coordinator::{Batcher, TransactionHost};

/// Runs a connection's future beside the host's batcher. The shards must answer at once.
pub(crate) fn finish<T>(host: &impl TransactionHost, future: impl Future<Output = T>) -> T {
    let (mut future, mut batcher) = (pin!(future), pin!(Batcher::run(host)));
    let context = &mut Context::from_waker(Waker::noop());
    for _ in 0..10_000 {
        if let Poll::Ready(output) = future.as_mut().poll(context) {
            return output;
        }
        let Poll::Pending = batcher.as_mut().poll(context);
    }
    panic!("shards answer at once")
}
