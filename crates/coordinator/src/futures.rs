//! Timeouts and joins that need no async runtime, so that the simulator can drive them deterministically.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

/// The node's monotonic clock and timers.
pub trait Timers {
    /// The time since some fixed moment. It never goes back.
    fn monotonic(&self) -> Duration;
    /// Resolves after that time.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()>;
}

/// The output of `future`, unless `over` resolves first.
pub(crate) async fn until<F: Future>(
    over: impl Future<Output = ()>,
    future: F,
) -> Option<F::Output> {
    let (mut future, mut over) = (pin!(future), pin!(over));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => over.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// The output of `future`, unless `time` passes first.
pub(crate) async fn within<T>(
    host: &impl Timers,
    time: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    until(host.sleep(time), future).await
}

/// Futures that run concurrently while [`InFlight::next`] is awaited.
pub(crate) struct InFlight<F>(Vec<Pin<Box<F>>>);

impl<F: Future> FromIterator<F> for InFlight<F> {
    fn from_iter<I: IntoIterator<Item = F>>(futures: I) -> InFlight<F> {
        InFlight(futures.into_iter().map(Box::pin).collect())
    }
}

impl<F: Future> InFlight<F> {
    pub(crate) fn push(&mut self, future: F) {
        self.0.push(Box::pin(future));
    }

    /// Waits until at least one future has finished, and returns the outputs of all finished ones. Returns immediately if the set is empty.
    pub(crate) async fn next(&mut self) -> Vec<F::Output> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Vec<F::Output>> {
        let mut outputs = Vec::new();
        self.0.retain_mut(|future| {
            let polled = future.as_mut().poll(context);
            polled.map(|output| outputs.push(output)).is_pending()
        });
        match outputs.is_empty() && !self.0.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(outputs),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Runs two futures concurrently.
pub(crate) async fn join<A: Future, B: Future>(one: A, other: B) -> (A::Output, B::Output) {
    let (mut one, mut other, mut outputs) = (pin!(one), pin!(other), (None, None));
    poll_fn(|context| {
        if outputs.0.is_none()
            && let Poll::Ready(output) = one.as_mut().poll(context)
        {
            outputs.0 = Some(output);
        }
        if outputs.1.is_none()
            && let Poll::Ready(output) = other.as_mut().poll(context)
        {
            outputs.1 = Some(output);
        }
        match std::mem::take(&mut outputs) {
            (Some(one), Some(other)) => Poll::Ready((one, other)),
            partial => {
                outputs = partial;
                Poll::Pending
            }
        }
    })
    .await
}

/// Runs futures concurrently; the outputs are in the order of completion.
pub(crate) async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let (mut pending, mut outputs) = (InFlight::from_iter(futures), Vec::new());
    while !pending.is_empty() {
        outputs.extend(pending.next().await);
    }
    outputs
}
