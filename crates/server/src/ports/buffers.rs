//! Buffers that the connections of one core share, so that an idle connection holds none.

use std::cell::RefCell;

use crate::stats::Calls;

/// The initial size of an input buffer. Smaller buffers are not pooled, because a read into one would get only a command or two.
const INPUT_BYTES: usize = 16 << 10;
/// Larger buffers are not pooled.
pub(crate) const KEPT_BYTES: usize = 256 << 10;
/// The maximum number of pooled buffers.
const KEPT: usize = 64;

/// Buffers that no connection uses right now.
#[derive(Default)]
pub(crate) struct Buffers {
    bytes: RefCell<Vec<Vec<u8>>>,
    args: RefCell<Vec<&'static [u8]>>,
    calls: RefCell<Calls>,
}

impl Buffers {
    /// An empty buffer of at least [`INPUT_BYTES`].
    pub(crate) fn take(&self) -> Vec<u8> {
        let kept = self.bytes.borrow_mut().pop();
        kept.unwrap_or_else(|| Vec::with_capacity(INPUT_BYTES))
    }

    /// Returns a buffer to the pool, and discards its content.
    pub(crate) fn give(&self, mut buffer: Vec<u8>) {
        let mut kept = self.bytes.borrow_mut();
        if (INPUT_BYTES..=KEPT_BYTES).contains(&buffer.capacity()) && kept.len() < KEPT {
            buffer.clear();
            kept.push(buffer);
        }
    }

    /// An empty list of calls.
    pub(crate) fn take_calls(&self) -> Calls {
        self.calls.take()
    }

    /// Returns the list of calls, which must be empty.
    #[inline]
    pub(crate) fn give_calls(&self, calls: Calls) {
        debug_assert!(calls.is_empty());
        self.calls.replace(calls);
    }

    /// The vector that arguments are parsed into.
    pub(crate) fn take_args(&self) -> Vec<&'static [u8]> {
        self.args.take()
    }

    /// Returns the argument vector, and clears it.
    pub(crate) fn give_args(&self, args: Vec<&[u8]>) {
        let args = resp::recycle(args);
        if args.capacity() <= KEPT_BYTES / size_of::<&[u8]>() {
            self.args.replace(args);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_buffer_is_small() {
        let buffers = Buffers::default();
        buffers.give(vec![1; 100]);
        assert!(buffers.take().capacity() >= INPUT_BYTES);
        buffers.give(vec![1; 2 * INPUT_BYTES]);
        let kept = buffers.take();
        assert!(kept.is_empty() && kept.capacity() >= 2 * INPUT_BYTES);
    }
}
