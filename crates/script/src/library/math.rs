//! `math`, and the clock of `os`.
//!
//! What is not exact is computed by the same code on every machine: the mathematics of the systems that replicas
//! run on differ in the last digits.

use super::Named;
use crate::error::Error;
use crate::host::Host;
use crate::machine::{Args, Machine};

/// Makes a function of one number.
macro_rules! of_one {
    ($function:expr) => {
        |machine, _, args| {
            let number = machine.number_arg(args, 0)?;
            machine.give_number($function(number))
        }
    };
}

/// Makes a function of two numbers.
macro_rules! of_two {
    ($function:expr) => {
        |machine, _, args| {
            let (one, other) = (machine.number_arg(args, 0)?, machine.number_arg(args, 1)?);
            machine.give_number($function(one, other))
        }
    };
}

pub(super) const FUNCTIONS: &[Named] = &[
    ("abs", of_one!(f64::abs)),
    ("acos", of_one!(libm::acos)),
    ("asin", of_one!(libm::asin)),
    ("atan", of_one!(libm::atan)),
    ("atan2", of_two!(libm::atan2)),
    ("ceil", of_one!(f64::ceil)),
    ("cos", of_one!(libm::cos)),
    ("cosh", of_one!(libm::cosh)),
    (
        "deg",
        of_one!(|number: f64| number / (std::f64::consts::PI / 180.0)),
    ),
    ("exp", of_one!(libm::exp)),
    ("floor", of_one!(crate::number::floor)),
    ("fmod", of_two!(|one: f64, other: f64| one % other)),
    ("mod", of_two!(|one: f64, other: f64| one % other)),
    ("frexp", frexp),
    ("ldexp", ldexp),
    ("log", of_one!(libm::log)),
    ("log10", of_one!(libm::log10)),
    ("max", max),
    ("min", min),
    ("modf", modf),
    ("pow", of_two!(libm::pow)),
    (
        "rad",
        of_one!(|number: f64| number * (std::f64::consts::PI / 180.0)),
    ),
    ("random", random),
    ("randomseed", randomseed),
    ("sin", of_one!(libm::sin)),
    ("sinh", of_one!(libm::sinh)),
    ("sqrt", of_one!(f64::sqrt)),
    ("tan", of_one!(libm::tan)),
    ("tanh", of_one!(libm::tanh)),
];

pub(super) const CLOCK: &[Named] = &[("clock", clock)];

/// So many steps are taken for a second.
const STEPS_PER_SECOND: f64 = 1e8;

pub(super) fn open(machine: &mut Machine) -> Result<(), Error> {
    let math = super::library(machine, "math");
    super::set_numbers(
        machine,
        math,
        &[("pi", std::f64::consts::PI), ("huge", f64::INFINITY)],
    )
}

/// The time that the script has taken, by the steps that it has: the same on every replica.
fn clock(machine: &mut Machine, _: &mut dyn Host, _: Args) -> Result<(), Error> {
    // What is owed was taken as well.
    machine.pay(0)?;
    let taken = machine.budget - machine.steps_left();
    machine.give_number(taken as f64 / STEPS_PER_SECOND)
}

fn frexp(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let (fraction, exponent) = libm::frexp(machine.number_arg(args, 0)?);
    machine.give_number(fraction)?;
    machine.give_number(f64::from(exponent))
}

fn ldexp(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let number = machine.number_arg(args, 0)?;
    let exponent = machine.integer_arg(args, 1)?.clamp(-5000, 5000);
    machine.give_number(libm::ldexp(number, exponent as i32))
}

fn modf(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let number = machine.number_arg(args, 0)?;
    let whole = number.trunc();
    machine.give_number(whole)?;
    machine.give_number(if number.is_infinite() {
        0.0
    } else {
        number - whole
    })
}

fn max(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let mut greatest = machine.number_arg(args, 0)?;
    for index in 1..args.count {
        let number = machine.number_arg(args, index)?;
        greatest = if number > greatest { number } else { greatest };
    }
    machine.give_number(greatest)
}

fn min(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let mut least = machine.number_arg(args, 0)?;
    for index in 1..args.count {
        let number = machine.number_arg(args, index)?;
        least = if number < least { number } else { least };
    }
    machine.give_number(least)
}

/// The generator of Redis: the linear congruence of 48 bits that POSIX calls `lrand48`.
fn draw(machine: &mut Machine) -> f64 {
    const MOST: u64 = i32::MAX as u64;
    machine.random = machine.random.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1);
    ((machine.random >> 17) % MOST) as f64 / MOST as f64
}

fn random(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let drawn = draw(machine);
    let (low, high) = match args.count {
        0 => return machine.give_number(drawn),
        1 => (1, machine.integer_arg(args, 0)?),
        2 => (machine.integer_arg(args, 0)?, machine.integer_arg(args, 1)?),
        _ => return Err(Error::text("wrong number of arguments")),
    };
    if low > high {
        return Err(Error::argument(args.count, "interval is empty"));
    }
    let (low, high) = (low as f64, high as f64);
    machine.give_number((drawn * (high - low + 1.0)).floor() + low)
}

fn randomseed(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let seed = machine.integer_arg(args, 0)?;
    machine.random = (seed as u64 & 0xffff_ffff) << 16 | 0x330e;
    Ok(())
}
