//! Formats `INFO keysizes`, and sums the histograms of several shards.

use std::collections::BTreeMap;

use crate::reply::Reply;

/// The histograms of a database, in their order.
const NAMES: [&str; 5] = [
    "strings_sizes",
    "lists_items",
    "sets_items",
    "zsets_items",
    "hashes_items",
];

/// Bin 0 counts empty values, and bin `n` the lengths from 2^(n-1) to 2^n - 1.
pub const BINS: usize = 41;

/// The counts of each bin, by database and index into `NAMES`.
pub type Histograms = BTreeMap<(u8, usize), [u64; BINS]>;

/// The lower bound of a bin, such as `512` or `2K`.
fn label(bin: usize) -> String {
    match bin.checked_sub(1) {
        None => "0".to_owned(),
        Some(power) => format!("{}{}", 1 << (power % 10), ["", "K", "M", "G"][power / 10]),
    }
}

/// Formats the histograms as a section of `INFO`.
pub fn render(histograms: &Histograms) -> Reply<'static> {
    let mut text = "# Keysizes\r\n".to_owned();
    for ((db, kind), bins) in histograms {
        let used = bins.iter().enumerate().filter(|(_, count)| **count > 0);
        let used: Vec<String> = used
            .map(|(bin, count)| format!("{}={count}", label(bin)))
            .collect();
        text += &format!("db{db}_distrib_{}:{}\r\n", NAMES[*kind], used.join(","));
    }
    Reply::Verbatim {
        format: *b"txt",
        text,
    }
}

/// Adds the replies of several shards.
pub fn sum<'r>(replies: impl Iterator<Item = &'r Reply<'static>>) -> Reply<'static> {
    let mut histograms = Histograms::new();
    let mut add = |line: &str| {
        let (name, bins) = line.strip_prefix("db")?.split_once(':')?;
        let (db, name) = name.split_once("_distrib_")?;
        let key = (
            db.parse().ok()?,
            NAMES.iter().position(|known| *known == name)?,
        );
        for pair in bins.split(',') {
            let (least, count) = pair.split_once('=')?;
            let bin = (0..BINS).find(|bin| label(*bin) == least)?;
            histograms.entry(key).or_insert([0; BINS])[bin] += count.parse::<u64>().ok()?;
        }
        Some(())
    };
    for reply in replies {
        let Reply::Verbatim { text, .. } = reply else {
            return reply.clone();
        };
        if text.lines().skip(1).try_for_each(&mut add).is_none() {
            return Reply::refusal("ERR a shard returned malformed key sizes");
        }
    }
    render(&histograms)
}
