//! AROP, which reduces a range of an array to one number. It computes in 80-bit floating point, as Redis does on x86-64, and skips values
//! that are not numbers.

use std::cmp::Ordering;

use base::Db;
use command_spec::argument::{Outcome, is, owned, wrong_arity};
use command_spec::{Meter, ReadContext, Reply};
use extension_types::array::as_double;
use keyspace::{Keyspace, ShardState, number_of};

use super::indexes::{SEEK, array, between, bounds, effort, range_size};
use crate::numbers::float80::{Extended, TEXT_BYTES_MAX};

enum Operation<'a> {
    Sum,
    /// `MIN` with `Ordering::Less`, or `MAX` with `Ordering::Greater`.
    Extreme(Ordering),
    Bitwise(fn(i64, i64) -> i64),
    Match(&'a [u8]),
    Used,
}

fn operation<'a>(args: &[&'a [u8]]) -> Result<Operation<'a>, Reply<'static>> {
    let operation = match args[4] {
        name if is(name, "sum") => Operation::Sum,
        name if is(name, "min") => Operation::Extreme(Ordering::Less),
        name if is(name, "max") => Operation::Extreme(Ordering::Greater),
        name if is(name, "and") => Operation::Bitwise(|a, b| a & b),
        name if is(name, "or") => Operation::Bitwise(|a, b| a | b),
        name if is(name, "xor") => Operation::Bitwise(|a, b| a ^ b),
        name if is(name, "used") => Operation::Used,
        name if !is(name, "match") => return Err(Reply::refusal("ERR unknown operation")),
        _ if args.len() == 6 => return Ok(Operation::Match(args[5])),
        _ => return Err(Reply::refusal("ERR MATCH requires a value argument")),
    };
    match args.len() {
        5 => Ok(operation),
        _ => Err(wrong_arity("arop")),
    }
}

/// An operand. The 80-bit format holds every `i64` exactly, so integer arithmetic gives the same results until it overflows.
#[derive(Clone, Copy)]
enum Number {
    Integer(i64),
    Float(Extended),
}

impl Number {
    fn float(self) -> Extended {
        match self {
            Number::Integer(integer) => Extended::from_integer(integer),
            Number::Float(float) => float,
        }
    }

    /// The sum; `None` is NaN.
    #[inline]
    fn plus(self, other: Number) -> Option<Number> {
        if let (Number::Integer(one), Number::Integer(other)) = (self, other)
            && let Some(sum) = one.checked_add(other)
        {
            return Some(Number::Integer(sum));
        }
        self.float().add_ieee(other.float()).map(Number::Float)
    }

    fn compare(self, other: Number) -> Ordering {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => one.cmp(&other),
            _ => self.float().compare(other.float()),
        }
    }

    fn truncate(self) -> Option<i64> {
        match self {
            Number::Integer(integer) => Some(integer),
            Number::Float(float) => float.truncate(),
        }
    }
}

/// Combines the numbers among `values`, until `combine` returns `None`. `start` takes each number until it returns the first result. The
/// outer `None` of the result means that it never did. `of_integers` is a shortcut for `combine`, which it may decline.
#[inline(always)]
fn reduce<'v>(
    values: impl Iterator<Item = (u64, &'v [u8])>,
    meter: &Meter,
    start: impl Fn(Number) -> Option<Number>,
    of_integers: impl Fn(i64, i64) -> Option<i64>,
    combine: impl Fn(Number, Number) -> Option<Number>,
) -> Option<Option<Number>> {
    // While the result is an integer, only `integer` is current, which stays in a register.
    let (mut result, mut integer, mut steps, mut has_failed) = (None, None, 0, false);
    for (_, value) in values {
        steps += 2 * Meter::VISIT + value.len() as u64 / 64;
        let parsed = number_of(value);
        if let (Some(one), Some(other)) = (integer, parsed)
            && let Some(next) = of_integers(one, other)
        {
            integer = Some(next);
            continue;
        }
        let Some(number) =
            (parsed.map(Number::Integer)).or_else(|| float(value, meter).map(Number::Float))
        else {
            continue;
        };
        let before = integer.map(Number::Integer).or(result);
        result = before.map_or_else(|| start(number), |before| combine(before, number));
        integer = match result {
            Some(Number::Integer(integer)) => Some(integer),
            _ => None,
        };
        if before.is_some() && result.is_none() {
            has_failed = true;
            break;
        }
    }
    meter.add(1, steps);
    let result = integer.map(Number::Integer).or(result);
    (has_failed || result.is_some()).then_some(result)
}

fn float(value: &[u8], meter: &Meter) -> Option<Extended> {
    // Redis stores some decimal values as doubles. Round them the same way, because that affects the last digits of a result.
    let double = as_double(value).map(Extended::from_double);
    double.or_else(|| Extended::parse_short(value)).or_else(|| {
        let number = Extended::parse(value);
        // A well-formed number that is out of range may be rejected only after all the parsing work, so charge it like the largest number.
        let is_out_of_range = || {
            value.len() < TEXT_BYTES_MAX
                && str::from_utf8(value).is_ok_and(|it| it.parse::<f64>().is_ok())
        };
        let charged = number.or_else(|| is_out_of_range().then_some(Extended::MAX));
        meter.add(1, charged.map_or(0, Extended::steps));
        meter.add(value.len().min(TEXT_BYTES_MAX), 4);
        number
    })
}

fn number_reply(number: Number, meter: &Meter) -> Reply<'static> {
    meter.add(1, number.float().steps());
    match number {
        // Up to 17 digits are printed in full.
        Number::Integer(integer) if integer.unsigned_abs() < 10_u64.pow(17) => {
            owned(itoa::Buffer::new().format(integer))
        }
        _ => owned(number.float().to_significant_digits()),
    }
}

pub(super) fn arop<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let ((from, to), operation) = (bounds(args)?, operation(args)?);
    let array = array(keyspace, args, context)?;
    context.meter.add(2, SEEK);
    let (values, meter) = (array.scan(from, to), context.meter);
    let number_reply = |number| number_reply(number, meter);
    let reply = match operation {
        Operation::Used => Some(array.measure(between((from, to))).count.into()),
        Operation::Match(wanted) => {
            let (mut count, mut steps) = (0_usize, 0);
            for (_, value) in values {
                steps += Meter::VISIT + value.len() as u64 / 64;
                // The last bytes of most values differ, which saves a call of `memcmp`.
                count += usize::from(value.last() == wanted.last() && value == wanted);
            }
            meter.add(1, steps);
            Some(count.into())
        }
        Operation::Sum => {
            let sum = reduce(values, meter, Some, i64::checked_add, Number::plus);
            sum.map(|sum| sum.map_or(Reply::bulk(b"nan"), number_reply))
        }
        Operation::Extreme(order) => {
            let better = |best, next: Number| match next.compare(best) == order {
                true => Some(next),
                false => Some(best),
            };
            let of_integers = |best: i64, next: i64| match order {
                Ordering::Less => Some(best.min(next)),
                _ => Some(best.max(next)),
            };
            let best = reduce(values, meter, Some, of_integers, better);
            best.flatten().map(number_reply)
        }
        Operation::Bitwise(combine) => {
            let start = |first: Number| first.truncate().map(Number::Integer);
            let add = |bits: Number, next: Number| match bits.truncate().zip(next.truncate()) {
                Some((bits, next)) => Some(Number::Integer(combine(bits, next))),
                None => Some(bits),
            };
            let bits = reduce(values, meter, start, |a, b| Some(combine(a, b)), add);
            bits.flatten()
                .and_then(Number::truncate)
                .map(Reply::Integer)
        }
    };
    Ok(reply.unwrap_or(Reply::Null))
}

pub(super) fn reach(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    /// Parsing a number can take this many times longer than reading it.
    const PARSE: usize = 32;
    match operation(args) {
        Ok(Operation::Used) | Err(_) => 0,
        Ok(Operation::Match(_)) => effort(range_size(state, args, db)),
        Ok(_) => PARSE * effort(range_size(state, args, db)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_compute_like_their_floats() {
        let (mut rng, meter) = (base::Rng::new(1), Meter::default());
        for _ in 0..2000 {
            let [(one, one_float), (other, other_float)] = [(); 2].map(|()| {
                let shift = [0, 63, rng.index(64)][rng.index(3)];
                let integer = [rng.draw() as i64 >> shift, 1, i64::MIN, i64::MAX][rng.index(4)];
                (
                    Number::Integer(integer),
                    float(integer.to_string().as_bytes(), &meter).unwrap(),
                )
            });
            assert_eq!(
                one.plus(other).map(Number::float),
                one_float.add_ieee(other_float)
            );
            assert_eq!(one.compare(other), one_float.compare(other_float));
            assert_eq!(one.truncate(), one_float.truncate());
            let [printed, expected] =
                [one, Number::Float(one_float)].map(|it| number_reply(it, &Meter::default()));
            assert_eq!(printed, expected);
        }
        assert_eq!(meter.steps(), 0);
    }
}
