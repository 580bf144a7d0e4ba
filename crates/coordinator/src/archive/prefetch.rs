//! Requests objects before they are needed, so that a reader does not wait a round trip for each.

use std::collections::VecDeque;
use std::pin::Pin;

use super::{Objects, Result};

/// The number of objects fetched ahead.
pub(super) const PREFETCHED: usize = 8;

type Request<'o> = Pin<Box<dyn Future<Output = Result<Vec<u8>>> + 'o>>;

pub(super) struct Prefetch<'o, O> {
    objects: &'o O,
    expected: Box<dyn Iterator<Item = String> + 'o>,
    begun: VecDeque<(String, Request<'o>)>,
}

impl<'o, O: Objects> Prefetch<'o, O> {
    /// `expected` lists the object names in the order in which they will be read.
    pub(super) fn new(objects: &'o O, expected: impl Iterator<Item = String> + 'o) -> Self {
        Prefetch {
            objects,
            expected: Box::new(expected),
            begun: VecDeque::new(),
        }
    }

    /// Fetches an object, whether expected or not. Prefetched objects before it are dropped.
    pub(super) async fn get(&mut self, name: &str) -> Result<Vec<u8>> {
        for next in self.expected.by_ref().take(PREFETCHED - self.begun.len()) {
            let request = Box::pin(self.objects.get(next.clone()));
            self.begun.push_back((next, request));
        }
        let at = self.begun.iter().position(|it| it.0 == name);
        match at.and_then(|at| self.begun.drain(..=at).next_back()) {
            Some((_, request)) => request.await,
            None => self.objects.get(name.into()).await,
        }
    }
}
