//! Positions and the cells that geohashes number: each step halves longitudes and latitudes, and the bits of both, taken in
//! turn, are the number. Cells that are near each other so have numbers that mostly are.
//!
//! Scores of sorted sets are numbers of cells of 26 steps. All is computed as in Redis, operation by operation, so that equal
//! positions have equal scores.

/// A point on the earth, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// What is divided: from, to.
pub(super) type Extent = (f64, f64);

const LONGITUDES: Extent = (-180.0, 180.0);
/// As maps of Web Mercator (EPSG:3857) have them: they are squares.
const LATITUDES: Extent = (-85.05112878, 85.05112878);
/// The steps of the cells in scores.
pub(super) const STEPS: u32 = 26;

impl Position {
    /// None where no cell is.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Position> {
        let is_in = |at: f64, (from, to): Extent| from <= at && at <= to;
        (is_in(longitude, LONGITUDES) && is_in(latitude, LATITUDES)).then_some(Position {
            longitude,
            latitude,
        })
    }

    /// The middle of the cell of a score.
    pub(super) fn of_score(score: f64) -> Position {
        // Scores need not be places. Those that are too large for a number of 64 bits are 0, as in Redis on x86-64.
        let bits = if score < 0.0 {
            score as i64 as u64
        } else if score < u64::MAX as f64 {
            score as u64
        } else {
            0
        };
        let cell = Cell {
            x: gather(bits >> 1),
            y: gather(bits),
            steps: STEPS,
        };
        let (longitudes, latitudes) = cell.extents();
        let middle =
            |(from, to): Extent, (least, most): Extent| ((from + to) / 2.0).clamp(least, most);
        Position {
            longitude: middle(longitudes, LONGITUDES),
            latitude: middle(latitudes, LATITUDES),
        }
    }

    /// The number of its cell.
    pub(super) fn score(self) -> f64 {
        Cell::of(self, STEPS).bits() as f64
    }

    /// Its geohash as others write it: they divide all latitudes, up to the poles.
    pub(super) fn geohash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = Cell::within(self, (-90.0, 90.0), STEPS).bits();
        let letter = |nth: u32| {
            // 52 bits are ten letters; the eleventh is of no use, and always there.
            let index = match nth {
                10 => 0,
                _ => bits >> (52 - 5 * (nth + 1)) & 31,
            };
            char::from(LETTERS[index as usize])
        };
        (0..11).map(letter).collect()
    }
}

/// One of the cells that so many steps make.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Cell {
    x: u32,
    y: u32,
    steps: u32,
}

impl Cell {
    pub(super) fn of(position: Position, steps: u32) -> Cell {
        Cell::within(position, LATITUDES, steps)
    }

    fn within(position: Position, latitudes: Extent, steps: u32) -> Cell {
        let index = |at: f64, (from, to): Extent| {
            ((at - from) / (to - from) * (1_u64 << steps) as f64) as u32
        };
        Cell {
            x: index(position.longitude, LONGITUDES),
            y: index(position.latitude, latitudes),
            steps,
        }
    }

    /// The cell so many to the east and to the north; beyond the last one comes the first.
    pub(super) fn beside(self, east: i32, north: i32) -> Cell {
        let moved = |index: u32, by: i32| match by {
            0 => index,
            by => index.wrapping_add_signed(by) & ((1 << self.steps) - 1),
        };
        Cell {
            x: moved(self.x, east),
            y: moved(self.y, north),
            ..self
        }
    }

    /// The longitudes and the latitudes that it has.
    pub(super) fn extents(self) -> (Extent, Extent) {
        let count = (1_u64 << self.steps) as f64;
        let edge = |index: u32, (from, to): Extent| from + f64::from(index) / count * (to - from);
        let extent = |index: u32, of: Extent| (edge(index, of), edge(index.wrapping_add(1), of));
        (extent(self.x, LONGITUDES), extent(self.y, LATITUDES))
    }

    /// The scores of what lies in it: from, up to but not including.
    pub(super) fn scores(self) -> Extent {
        let below = 2 * (STEPS - self.steps);
        let bits = self.bits();
        ((bits << below) as f64, ((bits + 1) << below) as f64)
    }

    fn bits(self) -> u64 {
        spread(self.y) | spread(self.x) << 1
    }
}

/// How far bits move when gaps are made, and where they then stand.
const GAPS: [(u32, u64); 5] = [
    (16, 0x0000_ffff_0000_ffff),
    (8, 0x00ff_00ff_00ff_00ff),
    (4, 0x0f0f_0f0f_0f0f_0f0f),
    (2, 0x3333_3333_3333_3333),
    (1, 0x5555_5555_5555_5555),
];

/// The bits with a zero above each.
fn spread(number: u32) -> u64 {
    GAPS.iter().fold(u64::from(number), |bits, (by, mask)| {
        (bits | bits << by) & mask
    })
}

/// Every other bit, from the lowest on.
fn gather(bits: u64) -> u32 {
    let bits = GAPS.iter().rev().fold(bits, |bits, (by, mask)| {
        let bits = bits & mask;
        bits | bits >> by
    });
    bits as u32
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn bits_are_taken_in_turn() {
        for number in [0, 1, 2, 0x1234_5678, 0x8000_0001, u32::MAX] {
            let spread = spread(number);
            assert_eq!(spread & 0xaaaa_aaaa_aaaa_aaaa, 0);
            assert_eq!(gather(spread), number);
            assert_eq!(gather(spread | 0xaaaa_aaaa_aaaa_aaaa), number);
        }
        assert_eq!(spread(0b1011), 0b0100_0101);
    }

    #[test]
    fn a_position_is_in_its_cell_and_in_none_beside_it() {
        let place = Position::new(13.361389, 38.115556).unwrap();
        for steps in 1..=STEPS {
            let cell = Cell::of(place, steps);
            let has = |cell: Cell| {
                let (longitudes, latitudes) = cell.extents();
                let (from, to) = cell.scores();
                let inside = longitudes.0 <= place.longitude
                    && place.longitude < longitudes.1
                    && latitudes.0 <= place.latitude
                    && place.latitude < latitudes.1;
                assert_eq!(inside, from <= place.score() && place.score() < to);
                inside
            };
            assert!(has(cell));
            for (east, north) in [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, -1)] {
                assert!(!has(cell.beside(east, north)), "{steps} steps");
            }
            assert_eq!(cell.beside(1, -1).beside(-1, 1), cell);
        }
    }
}
