//! The memory that a node has left, as its driver measured it last.
//!
//! All shards and clients of a node draw on it at the same time, which no limit of one request can foresee. It differs between
//! replicas, so nothing that changes data may depend on it. A request that will make large copies holds a [`Reservation`] for them,
//! because a measurement sees them too late.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Smaller amounts are always granted, so that ordinary requests go on.
pub const GRANTED_BYTES: usize = 4 << 20;

/// A copy of up to this size, as of a cold value, may use a third of the free memory, including the kept part.
const MODEST_BYTES: usize = 16 << 20;

/// A request waits this long for a [`Reservation`]. Clients commonly time out after 5 s, and then send it again.
pub const WAIT: Duration = Duration::from_secs(4);

/// The part of a process's limit that is kept for work that cannot be refused, such as the copies of a committed entry and its replies.
pub fn kept_bytes(limit_bytes: usize) -> usize {
    (limit_bytes / 5).min(208 << 20)
}

/// The spare memory of one node, shared by its clones. It is unlimited until it is measured.
#[derive(Clone, Debug)]
pub struct Spare(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    granted_bytes: usize,
    measured_bytes: AtomicUsize,
    /// The resident memory at which none is spare.
    ceiling_bytes: AtomicUsize,
    /// See [`MODEST_BYTES`].
    modest_bytes: AtomicUsize,
    reserved_bytes: AtomicUsize,
    /// Returns the resident memory now.
    probe: Option<fn() -> usize>,
}

/// Memory that other requests leave to its holder, until it is dropped.
#[derive(Debug, Default)]
pub struct Reservation(Option<(Spare, usize)>);

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        if let Some((spare, bytes)) = &self.0 {
            spare.0.reserved_bytes.fetch_sub(*bytes, Relaxed);
        }
    }
}

impl Default for Spare {
    fn default() -> Spare {
        Spare::granting(GRANTED_BYTES)
    }
}

impl Spare {
    /// With another amount that is always granted.
    pub fn granting(granted_bytes: usize) -> Spare {
        Spare::new(granted_bytes, None)
    }

    /// With a function that returns the resident memory, so that each large reservation is judged by a new measurement.
    pub fn probing(probe: fn() -> usize) -> Spare {
        Spare::new(GRANTED_BYTES, Some(probe))
    }

    fn new(granted_bytes: usize, probe: Option<fn() -> usize>) -> Spare {
        Spare(Arc::new(Shared {
            granted_bytes,
            measured_bytes: AtomicUsize::new(usize::MAX),
            ceiling_bytes: AtomicUsize::new(usize::MAX),
            modest_bytes: AtomicUsize::new(0),
            reserved_bytes: AtomicUsize::new(0),
            probe,
        }))
    }

    /// Records a measurement. `lasting_bytes` is the part of the resident memory that does not belong to current requests.
    pub fn measured(&self, resident_bytes: usize, lasting_bytes: usize, limit_bytes: usize) {
        // With a `maxmemory` near the limit, a node never has all of the kept memory free.
        let most = limit_bytes.saturating_sub(lasting_bytes) / 3 * 2;
        let ceiling = limit_bytes - kept_bytes(limit_bytes).min(most);
        self.0.ceiling_bytes.store(ceiling, Relaxed);
        let free = limit_bytes.saturating_sub(resident_bytes);
        (self.0.modest_bytes).store(MODEST_BYTES.min(free / 3), Relaxed);
        (self.0.measured_bytes).store(ceiling.saturating_sub(resident_bytes), Relaxed);
    }

    /// `None` if it is not measured.
    pub fn bytes(&self) -> Option<usize> {
        Some(self.0.measured_bytes.load(Relaxed)).filter(|bytes| *bytes < usize::MAX)
    }

    /// Whether any request holds a reservation.
    pub fn is_reserved(&self) -> bool {
        self.0.reserved_bytes.load(Relaxed) > 0
    }

    /// Whether the node can take this much more now. Reservations do not count: the caller cannot wait for them, and frees it soon.
    #[inline]
    pub fn covers(&self, bytes: usize) -> bool {
        bytes <= self.0.granted_bytes
            || self.bytes().is_none_or(|spare| bytes <= spare)
            || bytes <= self.0.modest_bytes.load(Relaxed)
    }

    /// Raises a reservation to `bytes`. False if that does not fit beside the others.
    #[inline]
    pub fn reserve(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        bytes <= self.0.granted_bytes || self.reserve_large(reservation, bytes)
    }

    /// Replaces a reservation whose memory its holder has allocated by now, or no longer needs.
    #[inline]
    pub fn reserve_next(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        bytes <= self.0.granted_bytes || {
            *reservation = Reservation::default();
            self.reserve_large(reservation, bytes)
        }
    }

    fn reserve_large(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        let ceiling = self.0.ceiling_bytes.load(Relaxed);
        if let Some(probe) = self.0.probe.filter(|_| ceiling < usize::MAX) {
            (self.0.measured_bytes).store(ceiling.saturating_sub(probe()), Relaxed);
        }
        let (_, held) = reservation.0.get_or_insert_with(|| (self.clone(), 0));
        let (more, spare) = (
            bytes.saturating_sub(*held),
            self.0.measured_bytes.load(Relaxed),
        );
        let add = |all: usize| {
            all.checked_add(more)
                .filter(|all| more == 0 || *all <= spare)
        };
        let fits = (self.0.reserved_bytes.try_update(Relaxed, Relaxed, add)).is_ok();
        *held += more * usize::from(fits);
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_share_what_was_measured() {
        let spare = Spare::granting(10);
        spare.measured(0, 0, 1125);
        let [mut one, mut other] = [Reservation::default(), Reservation::default()];
        assert!(spare.reserve(&mut one, 500) && spare.reserve(&mut one, 800));
        assert!(!spare.reserve(&mut other, 101) && spare.reserve(&mut other, 100));
        spare.measured(1000, 1000, 1000);
        assert!(spare.reserve(&mut one, 800), "it keeps what it has");
        assert!(spare.reserve(&mut Reservation::default(), 10));
        spare.measured(0, 0, 1125);
        drop(one);
        assert!(spare.reserve(&mut other, 900));
        drop(other);
        assert!(!spare.is_reserved());
    }

    #[test]
    fn only_lasting_memory_shrinks_the_kept_part() {
        let spare = Spare::granting(0);
        spare.measured(1050, 600, 1200);
        assert_eq!(spare.bytes(), Some(0));
        assert!(spare.covers(50) && !spare.covers(51));
        assert!(!spare.reserve(&mut Reservation::default(), 1));
        spare.measured(1050, 1050, 1200);
        assert_eq!(spare.bytes(), Some(50));
    }

    #[test]
    fn a_large_reservation_sees_what_was_allocated_since_the_measurement() {
        const MIB: usize = 1 << 20;
        let (spare, mut reserved) = (Spare::probing(|| 400 * MIB), Reservation::default());
        spare.measured(0, 0, 625 * MIB);
        assert!(!spare.reserve(&mut reserved, 101 * MIB));
        assert!(spare.reserve(&mut reserved, 100 * MIB));
        assert!(spare.reserve_next(&mut reserved, 60 * MIB));
        assert!(spare.reserve(&mut Reservation::default(), 40 * MIB));
    }
}
