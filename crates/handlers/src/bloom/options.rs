//! The arguments of `BF.RESERVE` and `BF.INSERT`.
//!
//! Redis ignores unknown words in `BF.RESERVE`, and recognizes the options of `BF.INSERT` by their first letters. It sends both commands to
//! its replicas unchanged, so Piccolo must be equally lenient to import a Redis replication stream.

use command_spec::Reply;
use command_spec::argument::{has_any, is, parse_integer, wrong_arity};
use extension_types::bloom::{Header, Refusal};

use super::{NOT_FOUND, TOO_LARGE};
use crate::numbers::score;

/// How to create a filter that does not exist.
pub(super) struct Options {
    capacity: u64,
    error_rate: f64,
    expansion: u32,
    scales: bool,
    creates: bool,
}

type Parsed<T> = Result<T, Reply<'static>>;

impl Options {
    pub(super) const DEFAULT: Options = Options {
        capacity: 100,
        error_rate: 0.01,
        expansion: 2,
        scales: true,
        creates: true,
    };

    pub(super) fn of_reserve(args: &[&[u8]]) -> Parsed<Options> {
        let rest = &args[4..];
        if rest.len() > 3 {
            return Err(wrong_arity("bf.reserve"));
        }
        let mut options = Options {
            error_rate: error_rate(args[2])?,
            capacity: capacity(args[3])?,
            scales: !has_any(rest, &["NONSCALING"]),
            ..Options::DEFAULT
        };
        if let Some(at) = rest.iter().position(|arg| is(arg, "EXPANSION")) {
            let arg = rest.get(at + 1).ok_or(Reply::refusal("ERR no expansion"))?;
            if !options.scales && parse_integer(arg).is_some_and(|it| it != 0) {
                return Err(Reply::refusal("Nonscaling filters cannot expand"));
            }
            options.expansion = expansion(arg)?;
        }
        Ok(options)
    }

    /// Parses the options of `BF.INSERT`, and also returns the items.
    pub(super) fn of_insert<'a>(args: &'a [&'a [u8]]) -> Parsed<(Options, &'a [&'a [u8]])> {
        let (mut options, mut rest) = (Options::DEFAULT, &args[2..]);
        while let Some(word) = rest.split_off_first() {
            let mut value = || {
                rest.split_off_first()
                    .ok_or_else(|| wrong_arity("bf.insert"))
            };
            let bad = |text| move |_| Reply::refusal(text);
            match [0, 1, 2].map(|at| word.get(at).map_or(0, u8::to_ascii_uppercase)) {
                [b'C', ..] => options.capacity = capacity(value()?).map_err(bad("Bad capacity"))?,
                [b'E', b'R', _] => {
                    options.error_rate = error_rate(value()?).map_err(bad("Bad error rate"))?;
                }
                [b'E', ..] => {
                    options.expansion = expansion(value()?).map_err(bad("Bad expansion"))?;
                }
                [b'N', _, b'C'] => options.creates = false,
                [b'N', ..] => options.scales = false,
                [b'I', ..] if rest.is_empty() => break,
                [b'I', ..] => return Ok((options, rest)),
                _ => return Err(Reply::refusal("Unknown argument received")),
            }
        }
        Err(wrong_arity("bf.insert"))
    }

    pub(super) fn header(&self) -> Parsed<Header> {
        if !self.creates {
            return Err(NOT_FOUND);
        }
        let header = Header::new(self.capacity, self.error_rate, self.expansion, self.scales);
        header.map_err(|refusal| match refusal {
            Refusal::TooLarge => TOO_LARGE,
            Refusal::Full | Refusal::Degenerate => Reply::refusal("ERR could not create filter"),
        })
    }
}

fn error_rate(arg: &[u8]) -> Parsed<f64> {
    match score::parse(arg) {
        Some(rate) if rate > 0.0 && rate < 1.0 => Ok(rate),
        Some(_) => Err(Reply::refusal(
            "ERR error rate must be in the range (0.000000, 1.000000)",
        )),
        None => Err(Reply::refusal("ERR bad error rate")),
    }
}

fn capacity(arg: &[u8]) -> Parsed<u64> {
    match parse_integer(arg) {
        Some(capacity @ 1..=1_073_741_824) => Ok(capacity as u64),
        Some(_) => Err(Reply::refusal(
            "ERR capacity must be in the range [1, 1073741824]",
        )),
        None => Err(Reply::refusal("ERR bad capacity")),
    }
}

fn expansion(arg: &[u8]) -> Parsed<u32> {
    match parse_integer(arg) {
        Some(expansion @ 0..=32_768) => Ok(expansion as u32),
        Some(_) => Err(Reply::refusal(
            "ERR expansion must be in the range [0, 32768]",
        )),
        None => Err(Reply::refusal("ERR bad expansion")),
    }
}
