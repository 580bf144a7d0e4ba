//! Parses the values of settings into the canonical form in which they are stored and shown. The errors are those of Redis.

use super::events::Wanted;
use super::output_limits::OutputLimits;

/// The type of a setting's value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    /// An integer within inclusive bounds.
    Number(i64, i64),
    /// Bytes, with an optional unit (`100mb`), within bounds.
    Memory(i64, i64),
    /// Bytes, or a share of `maxmemory` (`5%`).
    MemoryOrPercent,
    /// `yes` or `no`.
    YesNo,
    /// One of these words.
    Word(&'static [&'static str]),
    /// Any of these words, with spaces between them.
    Words(&'static [&'static str]),
    /// Any text.
    Text,
    /// The letters of keyspace events.
    Events,
    /// Classes of clients, each with three limits.
    OutputLimits,
    /// Numbers in pairs, the first of each above 0: `save`.
    Pairs,
    /// Numbers from 0 to 100.
    Percentiles,
    /// A password, kept as its digest; empty for none.
    Password,
}

impl Form {
    /// Parses a value into its stored form.
    ///
    /// # Errors
    /// The reason why the value is invalid.
    pub(crate) fn read(self, value: &[u8]) -> Result<String, String> {
        if let Form::Password = self {
            return Ok(
                super::Password::of(value).map_or_else(String::new, |password| password.text())
            );
        }
        let text = std::str::from_utf8(value).map_err(|_| "argument must be UTF-8")?;
        match self {
            Form::Number(least, most) => {
                let number = keyspace::number_of(value)
                    .ok_or("argument couldn't be parsed into an integer")?;
                within(i128::from(number), least, most)
            }
            Form::Memory(least, most) => {
                let bytes = bytes(text).ok_or("argument must be a memory value")?;
                within(bytes, least, most)
            }
            Form::MemoryOrPercent => match text.strip_suffix('%') {
                Some(share) => match share.parse::<u32>() {
                    Ok(0..=100) => Ok(text.to_owned()),
                    Ok(_) => Err("percentage argument must be less or equal to 100".into()),
                    Err(_) => Err("argument must be a memory or percent value".into()),
                },
                None => {
                    let bytes = bytes(text).ok_or("argument must be a memory or percent value")?;
                    within(bytes, 0, i64::MAX)
                }
            },
            Form::YesNo => match text {
                _ if text.eq_ignore_ascii_case("yes") => Ok("yes".into()),
                _ if text.eq_ignore_ascii_case("no") => Ok("no".into()),
                _ => Err("argument must be 'yes' or 'no'".into()),
            },
            Form::Word(words) => word(text, words),
            Form::Words(words) => {
                let read = text.split_ascii_whitespace().map(|text| word(text, words));
                let read: Vec<String> = read.collect::<Result<_, _>>()?;
                match read.is_empty() {
                    true => Err(one_of(words)),
                    false => Ok(read.join(" ")),
                }
            }
            Form::Text => Ok(text.to_owned()),
            Form::Events => Wanted::parse(value)
                .map(|wanted| wanted.to_string())
                .ok_or_else(|| {
                    "Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.".into()
                }),
            Form::OutputLimits => Ok(OutputLimits::parse(text)?.to_string()),
            Form::Pairs => {
                let numbers = text.split_ascii_whitespace().map(str::parse::<u32>);
                let numbers: Result<Vec<u32>, _> = numbers.collect();
                let numbers = numbers.ok().filter(|numbers| {
                    numbers.len() % 2 == 0 && numbers.iter().step_by(2).all(|number| *number > 0)
                });
                let numbers = numbers.ok_or("Invalid save parameters")?;
                Ok(joined(&numbers))
            }
            Form::Percentiles => {
                let numbers = text.split_ascii_whitespace().map(str::parse::<f64>);
                let numbers: Vec<f64> = numbers
                    .collect::<Result<_, _>>()
                    .map_err(|_| "Invalid latency-tracking-info-percentiles parameters")?;
                match numbers.iter().all(|number| (0.0..=100.0).contains(number)) {
                    true => Ok(joined(&numbers)),
                    false => Err(
                        "latency-tracking-info-percentiles parameters should sit between \
                                  [0.0,100.0]"
                            .into(),
                    ),
                }
            }
            Form::Password => unreachable!("it was read above"),
        }
    }
}

fn joined(numbers: &[impl ToString]) -> String {
    let words: Vec<String> = numbers.iter().map(ToString::to_string).collect();
    words.join(" ")
}

fn within(number: i128, least: i64, most: i64) -> Result<String, String> {
    match (i128::from(least)..=i128::from(most)).contains(&number) {
        true => Ok(number.to_string()),
        false => Err(format!(
            "argument must be between {least} and {most} inclusive"
        )),
    }
}

fn word(text: &str, words: &[&str]) -> Result<String, String> {
    let known = words.iter().find(|word| word.eq_ignore_ascii_case(text));
    known
        .map(|word| (*word).to_owned())
        .ok_or_else(|| one_of(words))
}

fn one_of(words: &[&str]) -> String {
    format!(
        "argument(s) must be one of the following: {}",
        words.join(", ")
    )
}

/// Parses a size with an optional unit, such as `100mb`, into bytes.
pub(super) fn bytes(text: &str) -> Option<i128> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = text[digits.len()..].to_ascii_lowercase();
    let unit: i128 = match unit.as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    let number: u64 = digits.parse().ok()?;
    Some(i128::from(number) * unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_one_form() {
        let any = Form::Number(i64::MIN, i64::MAX);
        let memory = Form::Memory(0, i64::MAX);
        for (form, value, kept) in [
            (any, "-7", "-7"),
            (memory, "100mb", "104857600"),
            (memory, "2K", "2000"),
            (memory, "7", "7"),
            (Form::MemoryOrPercent, "5%", "5%"),
            (Form::MemoryOrPercent, "1kb", "1024"),
            (Form::YesNo, "YES", "yes"),
            (Form::Word(&["a", "b"]), "B", "b"),
            (Form::Words(&["a", "b"]), " B  a", "b a"),
            (Form::Events, "Elg", "glE"),
            (Form::Pairs, "3000  5", "3000 5"),
            (Form::Pairs, "", ""),
            (Form::Percentiles, "50 99.9", "50 99.9"),
            (Form::Password, "", ""),
        ] {
            assert_eq!(form.read(value.as_bytes()).as_deref(), Ok(kept), "{value}");
        }
    }

    #[test]
    fn others_are_refused_in_the_words_of_redis() {
        for (form, value, why) in [
            (
                Form::Number(0, 5),
                "05",
                "argument couldn't be parsed into an integer",
            ),
            (
                Form::Number(0, 5),
                "6",
                "argument must be between 0 and 5 inclusive",
            ),
            (
                Form::Memory(0, i64::MAX),
                "5tb",
                "argument must be a memory value",
            ),
            (
                Form::Memory(0, i64::MAX),
                "-1",
                "argument must be a memory value",
            ),
            (
                Form::MemoryOrPercent,
                "200%",
                "percentage argument must be less or equal to 100",
            ),
            (Form::YesNo, "on", "argument must be 'yes' or 'no'"),
            (
                Form::Word(&["a", "b"]),
                "c",
                "argument(s) must be one of the following: a, b",
            ),
            (Form::Pairs, "1 2 3", "Invalid save parameters"),
        ] {
            assert_eq!(form.read(value.as_bytes()), Err(why.into()), "{value}");
        }
    }
}
