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

#[inline]
fn number(value: &[u8], meter: &Meter) -> Option<Number> {
    meter.add(1, Meter::VISIT);
    (number_of(value).map(Number::Integer)).or_else(|| float(value, meter).map(Number::Float))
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
    let number = number.float();
    meter.add(1, number.steps());
    owned(number.to_significant_digits())
}

pub(super) fn arop<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let ((from, to), operation) = (bounds(args)?, operation(args)?);
    let array = array(keyspace, args, context)?;
    context.meter.add(2, SEEK);
    let values = array.scan(from, to).map(|(_, value)| {
        context.meter.add(1, Meter::VISIT);
        context.meter.bytes(value.len());
        value
    });
    let number = |value| number(value, context.meter);
    let number_reply = |number| number_reply(number, context.meter);
    let reply = match operation {
        Operation::Used => Some(array.measure(between((from, to))).count.into()),
        Operation::Match(wanted) => Some(values.filter(|it| *it == wanted).count().into()),
        Operation::Sum => {
            let mut numbers = values.filter_map(number);
            let sum = numbers
                .next()
                .map(|first| numbers.try_fold(first, Number::plus));
            sum.map(|sum| sum.map_or(Reply::bulk(b"nan"), number_reply))
        }
        Operation::Extreme(order) => {
            let better = |best, next: Number| {
                if next.compare(best) == order {
                    next
                } else {
                    best
                }
            };
            values.filter_map(number).reduce(better).map(number_reply)
        }
        Operation::Bitwise(combine) => {
            let integers = values.filter_map(|value| number(value)?.truncate());
            integers.reduce(combine).map(Reply::Integer)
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
        }
        assert_eq!(meter.steps(), 0);
    }
}
