//! Short, repeatable runs of what the fuzz targets `commands`, `restore` and `dump_file` look for.

use std::fs;

use crate::random_calls::Random;

/// The calls of all golden scripts, as they stand there.
fn calls() -> Vec<String> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
    let mut paths: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    paths.sort();
    let scripts = paths.iter().map(|path| fs::read_to_string(path).unwrap());
    let calls = scripts.flat_map(|script| {
        let lines = script.lines().filter_map(|line| line.strip_prefix("> "));
        lines.map(str::to_owned).collect::<Vec<_>>()
    });
    calls.collect()
}

/// Numbers at which something may overflow, and words that mean something to many commands.
const EDGES: &[&str] = &[
    "0",
    "-1",
    "9223372036854775807",
    "-9223372036854775808",
    "-9223372036854775807",
    "4611686018427387904",
    "2147483648",
    "4294967295",
    "18446744073709551615",
    "18446744073709551615-18446744073709551615",
    "1e308",
    "-inf",
    "nan",
    "\"\"",
    "\"\\xff\\x00\"",
    "-",
    "+",
    "$",
    ">",
    "(",
    "[",
    "*",
    "#",
    "COUNT",
    "LIMIT",
    "WITHSCORES",
];

#[test]
fn any_arguments_are_taken_or_refused() {
    let calls = calls();
    let mut random = Random::new(1);
    for _ in 0..3000 {
        // Calls that stand together are about the same keys.
        let first = random.below(calls.len() - 12);
        let mut lines = String::new();
        for call in &calls[first..first + 12] {
            let mut words: Vec<&str> = call.split(' ').collect();
            if random.one_in(2) {
                let at = random.below(words.len());
                words[at] = random.pick(EDGES);
            }
            lines.push_str(&words.join(" "));
            lines.push('\n');
        }
        crate::feed::check(lines.as_bytes());
    }
}

/// A HyperLogLog as Redis writes one: no register is set before the last two, which are 1 and 32.
const SPARSE: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xfd\x80\xfc";

/// Values of all kinds in all forms.
fn values() -> Vec<Vec<u8>> {
    let samples = crate::samples::all_samples()
        .into_iter()
        .map(|sample| sample.value);
    let string = |bytes: &[u8]| {
        let mut payload = rdb::Writer::of_string(bytes);
        payload.truncate(payload.len() - 10);
        payload
    };
    let dense = [b"HYLL\0\0\0\0", &[0; 8 + 12288][..]].concat();
    samples.chain([string(SPARSE), string(&dense)]).collect()
}

#[test]
fn damaged_values_are_taken_or_refused() {
    for value in values() {
        crate::payloads::check(&value);
        for at in 0..value.len().min(300) {
            for byte in [0, 1, 0x3f, 0x40, 0x7f, 0x80, 0xc3, 0xfe, 0xff] {
                let mut damaged = value.clone();
                damaged[at] = byte;
                crate::payloads::check(&damaged);
            }
        }
    }
}

#[test]
fn damaged_files_are_read_up_to_there() {
    let mut file =
        b"\xfa\x03ver\x051.2.3\xfe\x01\xfb\x02\x01\xf5\x05#!lua\xfc\0\0\0\0\0\0\0\x7f".to_vec();
    for value in values().iter().filter(|value| value.len() < 1000) {
        file.extend_from_slice(&[value[0], 1, b'k']);
        file.extend_from_slice(&value[1..]);
    }
    file.extend_from_slice(b"\xff\0\0\0\0\0\0\0\0");
    crate::payloads::check_file(&file);
    let mut random = Random::new(1);
    for _ in 0..1000 {
        let mut damaged = file.clone();
        damaged[random.below(file.len())] = random.next() as u8;
        crate::payloads::check_file(&damaged);
    }
}
