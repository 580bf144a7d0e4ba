//! Short, repeatable runs of what the fuzz targets `commands`, `restore`, `dump_file` and `value_codecs` look for.

use std::collections::BTreeMap;
use std::fs;

use base::{Db, Timestamp};
use extension_types::{TYPES, Value};

use crate::codecs;
use crate::in_process::InProcess;
use crate::random_calls::Random;

/// The calls of all golden scripts, verbatim.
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
    for (number, calls) in calls.chunks(12).enumerate() {
        save_seed("commands", number, calls.join("\n").as_bytes());
    }
    let mut random = Random::new(1);
    for _ in 0..3000 {
        // Adjacent calls use the same keys.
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
    // Redis's type 22, and a string with key metadata.
    let others = [
        b"\x16\x02\x09\x01f\x01v\x00\x01g\xc0\x05".to_vec(),
        b"\xf3\x01\x01\x83\x10\0\x02\x05\0\x00\x01v".to_vec(),
        string(SPARSE),
        string(&dense),
    ];
    samples.chain(others).collect()
}

/// With `PICCOLO_FUZZ_CORPUS` set to a directory, stores a seed for a fuzz target in the subdirectory of that name.
fn save_seed(target: &str, name: usize, bytes: &[u8]) {
    if let Some(corpus) = std::env::var_os("PICCOLO_FUZZ_CORPUS") {
        let directory = std::path::Path::new(&corpus).join(target);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(format!("seed-{name}")), bytes).unwrap();
    }
}

#[test]
fn damaged_values_are_taken_or_refused() {
    for (number, value) in values().into_iter().enumerate() {
        save_seed("restore", number, &value);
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

/// The small values of extension types that the golden scripts build, one for each type and length.
fn extension_values() -> Vec<Box<dyn Value>> {
    let mut process = InProcess::new(Timestamp::ZERO);
    let mut found = BTreeMap::new();
    for call in calls() {
        let args = golden::split_words(&call).unwrap();
        let is_of_type = |command: &engine::Command| {
            let mut categories = command.spec.categories.names();
            categories.any(|name| TYPES.iter().any(|it| it.category == name))
        };
        if !engine::by_name(&args[0]).is_some_and(|it| is_of_type(it) || it.spec.name == "del") {
            continue;
        }
        process.call(&args);
        let entry = args
            .get(1)
            .and_then(|key| process.keyspace.entry(Db::default(), key));
        if let Some(value) = entry
            .and_then(|it| it.extension())
            .filter(|it| it.data_bytes() < 10_000)
        {
            found.insert(
                (value.value_type().id, codecs::as_rdb(value).len()),
                value.share(),
            );
        }
    }
    for it in TYPES {
        assert!(
            found.keys().any(|(id, _)| *id == it.id),
            "no script builds a {}",
            it.name
        );
    }
    found.into_values().collect()
}

#[test]
fn damaged_extension_values_are_decoded_or_refused() {
    let mut random = Random::new(1);
    for (number, value) in extension_values().iter().enumerate() {
        let inputs = [codecs::as_rdb(&**value), codecs::as_pieces(&**value, 0)];
        save_seed("restore", 1000 + number, &inputs[0][1..]);
        crate::payloads::check(&inputs[0][1..]);
        for (form, input) in inputs.iter().enumerate() {
            save_seed("value_codecs", 2 * number + form, input);
            assert!(codecs::check(input), "{input:x?}");
            for _ in 0..300 {
                let (mut damaged, any) = (input.clone(), random.next() as u8);
                let at = random.below(input.len().min(300));
                damaged[at] = random.pick(&[0, 1, 0x7f, 0x81, 0xff, any, any]);
                codecs::check(&damaged);
                codecs::check(&input[..at]);
            }
        }
    }
}

/// The content of dump files: each value alone behind the older opcodes, and the newer opcodes and foreign types.
fn files() -> Vec<Vec<u8>> {
    let entry = |value: &[u8]| [&[value[0], 1, b'k'], &value[1..]].concat();
    let opcodes = b"\xfa\x03ver\x051.2.3\xfe\x01\xfb\x02\x01\xf5\x05#!lua\xfc\0\0\0\0\0\0\0\x7f";
    let (mut files, mut values) = (Vec::new(), values());
    values.retain(|value| value.len() < 1000 && value[0] != 0xf3);
    for value in values {
        files.push([opcodes, &entry(&value)[..]].concat());
        if value[0] == 19 {
            let active_times = b"\xfa\x14piccolo-active-times\x08\x07\0\0\0\0\0\0\0";
            files.push([active_times, &entry(&value)[..]].concat());
        }
    }
    for before in [
        // Slot info, key metadata, Valkey's slot import, an array, and a module's value.
        &b"\xf4\x01\x02\x03"[..],
        b"\xf3\x01\x01\x83\x10\0\x02\x05\0",
        b"\xf3\x03job\x01\x00\x05",
        b"\x1c\x01a\x03\x01\x07\x00\x03\x01z\x01\x01integer!\x09\x00\x02hi",
        b"\x07\x01m\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x01\x05\x05\x02hi\x00",
    ] {
        files.push([before, b"\x00\x01k\x01v"].concat());
    }
    for file in &mut files {
        file.extend_from_slice(b"\xff\0\0\0\0\0\0\0\0");
    }
    files
}

#[test]
fn damaged_files_are_read_up_to_there() {
    let mut random = Random::new(1);
    for (number, file) in files().into_iter().enumerate() {
        save_seed("dump_file", number, &file);
        crate::payloads::check_file(&file);
        for _ in 0..200 {
            let mut damaged = file.clone();
            damaged[random.below(file.len())] = random.next() as u8;
            crate::payloads::check_file(&damaged);
        }
    }
}

#[test]
fn damaged_filters_are_compiled_or_refused() {
    const VALID: &[u8] =
        br#"not (.a ** -2 % 3 >= 1e-3) && 'x\'' in .b || .c in [1, "\u00e9"] and .d != null
        {"a": 2, "e": {"f": ["]"]}, "b": ["x'", [true]], "c": "\ud83d\n", "d": false}"#;
    save_seed("vector_filter", 0, VALID);
    let (mut random, mut compiled) = (Random::new(1), 0);
    for _ in 0..20_000 {
        let mut input = VALID[..VALID.len() - random.below(2) * random.below(VALID.len())].to_vec();
        for _ in 0..random.below(4) {
            let at = random.below(input.len());
            input[at] = random.pick(VALID);
        }
        compiled += usize::from(crate::filters::check(&input));
    }
    assert!((2000..18_000).contains(&compiled), "{compiled}");
}
