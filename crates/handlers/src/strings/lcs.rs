//! LCS: the longest common subsequence of two strings.

use command_spec::argument::{Outcome, STRING_BYTES_MAX, SYNTAX, integer, is, owned, string_of};
use command_spec::estimate::transient;
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, Reach, ReadContext, Reply, Spec, Traits, reads,
};
use keyspace::Keyspace;

pub(crate) const COMMANDS: &[Command] = &[Spec {
    name: "lcs",
    arity: -3,
    flags: Flags::READONLY,
    keys: &[KeySpec::range(1, 1, 1, KeyFlags::READ)],
    categories: Categories::STRING,
    group: "string",
    since: "7.0.0",
    summary: "Finds the longest common subsequence of two strings.",
    complexity: "O(N*M), N and M being the lengths of the strings",
    syntax: "key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]",
    traits: Traits::COMPOUNDS,
    reach: Reach::Product,
    ..Spec::EMPTY
}
.command(22, reads!(lcs))];

#[derive(Default)]
struct Options {
    length_only: bool,
    ranges: bool,
    least_length: u64,
    with_lengths: bool,
}

impl Options {
    fn parse(mut args: &[&[u8]]) -> Result<Options, Reply<'static>> {
        let mut options = Options::default();
        while let [arg, rest @ ..] = args {
            args = rest;
            if is(arg, "IDX") {
                options.ranges = true;
            } else if is(arg, "LEN") {
                options.length_only = true;
            } else if is(arg, "WITHMATCHLEN") {
                options.with_lengths = true;
            } else if is(arg, "MINMATCHLEN")
                && let [length, rest @ ..] = args
            {
                options.least_length = u64::try_from(integer(length)?).unwrap_or(0);
                args = rest;
            } else {
                return Err(SYNTAX);
            }
        }
        if options.ranges && options.length_only {
            return Err(Reply::refusal(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

fn lcs<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let string = |key: &[u8]| match keyspace.get(context.db, key, context.now) {
        Some(entry) => {
            entry.touch(context.now);
            string_of(&entry)
                .map_err(|_| Reply::refusal("ERR The specified keys must contain string values"))
        }
        None => Ok(&b""[..]),
    };
    let (a, b) = (string(args[1])?, string(args[2])?);
    let options = Options::parse(&args[3..])?;
    // Redis builds a table of 32-bit numbers and limits its size. The table here is smaller, but the same limit bounds the running time.
    let table_bytes = (a.len() as u128 + 1) * (b.len() as u128 + 1) * 4;
    if table_bytes > STRING_BYTES_MAX as u128 {
        return Err(Reply::refusal(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    context.meter.add((a.len() + 1) * (b.len() + 1) / 2, 1);
    let bytes = a.len() * b.len() / 8 + 4 * a.len().min(b.len());
    transient::charge_in_format5(keyspace, context.meter, 0, bytes)?;
    let table = Table::fill(a, b, !options.length_only);
    if options.length_only {
        return Ok(table.length.into());
    }
    if !options.ranges {
        let mut common = Vec::with_capacity(table.length);
        table.walk(a, b, |i, _| common.push(a[i]));
        common.reverse();
        return Ok(owned(common));
    }
    let mut ranges = Ranges::default();
    table.walk(a, b, |i, j| ranges.push(i, j));
    let matches = ranges
        .found
        .iter()
        .filter(|range| range.length as u64 >= options.least_length)
        .map(|range| range.reply(options.with_lengths))
        .collect();
    Ok(Reply::Map(vec![
        (Reply::bulk(b"matches"), Reply::Array(matches)),
        (Reply::bulk(b"len"), table.length.into()),
    ]))
}

/// The dynamic programming table, reduced to the one bit per cell that backtracking needs: whether dropping the last byte of `a` leaves a
/// longer common subsequence than dropping the last byte of `b`.
///
/// The columns are the bytes of the shorter string, and the rows those of the longer one. The table is computed and stored in strips of
/// up to 64 columns, one row of a strip at a time. Source: Crochemore, Iliopoulos, Pinzon and Reid, "A fast and practical bit-vector
/// algorithm for the longest common subsequence problem", 2001.
struct Table {
    length: usize,
    shorten_a: Vec<u64>,
    rows: usize,
    columns: usize,
    /// Whether the columns are the bytes of `a`.
    along_a: bool,
}

const STRIP_COLUMNS: usize = u64::BITS as usize;

impl Table {
    fn fill(a: &[u8], b: &[u8], backtracks: bool) -> Table {
        let along_a = a.len() < b.len();
        let (outer, inner) = if along_a { (b, a) } else { (a, b) };
        let (rows, columns) = (outer.len(), inner.len());
        let words = if backtracks {
            (rows * columns).div_ceil(64) + 1
        } else {
            0
        };
        let mut table = Table {
            length: 0,
            shorten_a: vec![0; words],
            rows,
            columns,
            along_a,
        };
        // For each row, the bit that the addition carries from one strip into the next.
        let mut carries = vec![
            0_u64;
            if columns > STRIP_COLUMNS {
                rows.div_ceil(64)
            } else {
                0
            }
        ];
        for (strip, bytes) in inner.chunks(STRIP_COLUMNS).enumerate() {
            let mut columns_with = [0_u64; 256];
            for (column, byte) in bytes.iter().enumerate() {
                columns_with[usize::from(*byte)] |= 1 << column;
            }
            let in_strip = u64::MAX >> (STRIP_COLUMNS - bytes.len());
            // The columns in which the length equals that of the previous column.
            let mut flat = u64::MAX;
            for (row, byte) in outer.iter().enumerate() {
                let matches = columns_with[usize::from(*byte)];
                let carries = carries.get_mut(row / 64);
                let carry = carries
                    .as_ref()
                    .is_some_and(|word| **word >> (row % 64) & 1 == 1);
                let (sum, carry_out) = flat.carrying_add(flat & matches, carry);
                if let Some(word) = carries {
                    *word ^= u64::from(carry != carry_out) << (row % 64);
                }
                // A column carries exactly if its length exceeds that of the previous row.
                let above_previous_row = flat & (matches | !sum);
                flat = sum | flat & !matches;
                if backtracks {
                    let bits = in_strip & if along_a { above_previous_row } else { !flat };
                    let at = table.bit_of(row, strip * STRIP_COLUMNS);
                    let bits = u128::from(bits) << (at % 64);
                    table.shorten_a[at / 64] |= bits as u64;
                    table.shorten_a[at / 64 + 1] |= (bits >> 64) as u64;
                }
            }
            table.length += (!flat & in_strip).count_ones() as usize;
        }
        table
    }

    fn bit_of(&self, row: usize, column: usize) -> usize {
        let first = column - column % STRIP_COLUMNS;
        let width = STRIP_COLUMNS.min(self.columns - first);
        first * self.rows + row * width + (column - first)
    }

    /// Calls `matched` with both positions of each byte of the subsequence, from last to first.
    fn walk(&self, a: &[u8], b: &[u8], mut matched: impl FnMut(usize, usize)) {
        let (mut i, mut j) = (a.len(), b.len());
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                i -= 1;
                j -= 1;
                matched(i, j);
                continue;
            }
            let (outer, inner) = if self.along_a {
                (j - 1, i - 1)
            } else {
                (i - 1, j - 1)
            };
            let bit = self.bit_of(outer, inner);
            if self.shorten_a[bit / 64] >> (bit % 64) & 1 == 1 {
                i -= 1;
            } else {
                j -= 1;
            }
        }
    }
}

/// A contiguous match: its start in each string, and its length.
struct Range {
    a: usize,
    b: usize,
    length: usize,
}

impl Range {
    fn reply(&self, with_length: bool) -> Reply<'static> {
        let ends =
            |start: usize| Reply::Array(vec![start.into(), (start + self.length - 1).into()]);
        let mut parts = vec![ends(self.a), ends(self.b)];
        if with_length {
            parts.push(self.length.into());
        }
        Reply::Array(parts)
    }
}

#[derive(Default)]
struct Ranges {
    found: Vec<Range>,
}

impl Ranges {
    /// Adds a match that precedes all earlier ones. It extends the last range if they are adjacent.
    fn push(&mut self, a: usize, b: usize) {
        match self.found.last_mut() {
            Some(range) if range.a == a + 1 && range.b == b + 1 => {
                *range = Range {
                    a,
                    b,
                    length: range.length + 1,
                };
            }
            _ => self.found.push(Range { a, b, length: 1 }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bit_table_walks_like_a_table_of_lengths() {
        let mut rng = base::Rng::new(1);
        for _ in 0..300 {
            let letters = 1 + rng.index(40);
            let [a, b] = [(); 2].map(|()| {
                let len = [rng.index(4), rng.index(200), 64 * rng.index(4)][rng.index(3)];
                Vec::from_iter((0..len).map(|_| rng.index(letters) as u8))
            });
            let mut lengths = vec![vec![0; b.len() + 1]; a.len() + 1];
            for (i, one) in a.iter().enumerate() {
                for (j, other) in b.iter().enumerate() {
                    lengths[i + 1][j + 1] = match one == other {
                        true => lengths[i][j] + 1,
                        false => lengths[i][j + 1].max(lengths[i + 1][j]),
                    };
                }
            }
            let (mut expected, mut i, mut j) = (Vec::new(), a.len(), b.len());
            while i > 0 && j > 0 {
                if a[i - 1] == b[j - 1] {
                    (i, j) = (i - 1, j - 1);
                    expected.push((i, j));
                } else if lengths[i - 1][j] > lengths[i][j - 1] {
                    i -= 1;
                } else {
                    j -= 1;
                }
            }
            let mut found = Vec::new();
            Table::fill(&a, &b, true).walk(&a, &b, |i, j| found.push((i, j)));
            assert_eq!(found, expected);
            assert_eq!(Table::fill(&a, &b, false).length, expected.len());
        }
    }
}
