//! Values in every form are read, and whatever else bytes are, they are read or refused.

use proptest::collection::vec;
use proptest::prelude::*;
use rdb::{Corrupt, EntriesRead, StreamPart, Value, Writer, open};

use crate::samples::{all_samples as samples, is_after_redis_7_2};

/// What a value holds, in words.
fn content(value: &[u8]) -> Result<Vec<String>, Corrupt> {
    let mut parts = Vec::new();
    let mut add = |part: String| {
        parts.push(part);
        Ok(())
    };
    match Value::read(value)? {
        Value::String(string) => add(format!("{string:?}"))?,
        Value::List(list) => list.for_each(&mut |element| add(format!("{element:?}")))?,
        Value::Set(set) => set.for_each(&mut |member| add(format!("{member:?}")))?,
        Value::Hash(hash) => {
            hash.for_each(&mut |field, value, at| add(format!("{field:?} {value:?} {at:?}")))?;
        }
        Value::SortedSet(set) => {
            set.for_each(&mut |member, score| add(format!("{member:?} {score}")))?;
        }
        Value::Tagged(value) => add(format!("{:?}", value.tag))?,
        Value::Stream(stream) => stream.for_each(&mut |part| add(format!("{part:?}")))?,
    }
    Ok(parts)
}

#[test]
fn all_forms_of_a_value_have_the_same_content() {
    let mut last: Option<(&str, Vec<String>)> = None;
    for sample in samples() {
        let content = content(&sample.value).unwrap();
        assert!(!content.is_empty());
        if let Some((kind, expected)) = &last
            && *kind == sample.kind
            && sample.kind != "stream"
        {
            assert_eq!(content, *expected, "form {}", sample.value[0]);
        }
        last = Some((sample.kind, content));
    }
}

#[test]
fn streams_tell_what_their_version_knows() {
    let told: Vec<_> = samples()
        .into_iter()
        .filter(|sample| sample.kind == "stream")
        .map(|sample| {
            let (mut counters, mut read, mut parts) = (None, None, 0);
            let Value::Stream(stream) = Value::read(&sample.value).unwrap() else {
                panic!("it is a stream");
            };
            stream
                .for_each(&mut |part| {
                    parts += 1;
                    match part {
                        StreamPart::Counters {
                            entries_added,
                            max_deleted_id,
                            ..
                        } => counters = Some((entries_added, max_deleted_id.ms)),
                        StreamPart::Group { entries_read, .. } => read = Some(entries_read),
                        _ => {}
                    }
                    Ok(())
                })
                .unwrap();
            (parts, counters.unwrap(), read.unwrap())
        })
        .collect();
    // Three entries, one of them deleted; counters; a group, a consumer, and what is pending.
    let known = (7, (3, 2), EntriesRead::Known(1));
    // Then the state of producers, and a released entry.
    let [with_producers, with_nacks] = [8, 9].map(|parts| (parts, known.1, known.2));
    let oldest = (7, (2, 0), EntriesRead::Untold);
    assert_eq!(told, [oldest, known, known, with_producers, with_nacks]);
}

#[test]
fn hash_fields_have_their_expiry_times() {
    let sample = samples().into_iter().find(|sample| sample.value[0] == 24);
    let expected = ["[102] [118] Some(1099511627776)", "[103] [53] None"];
    assert_eq!(content(&sample.unwrap().value).unwrap(), expected);
    // The same in the release candidates of Redis 7.4, whose type 22 is not Valkey's.
    let mut payload = b"\x16\x02\x81\0\0\x01\0\0\0\0\0\x01f\x01v\x00\x01g\xc0\x05".to_vec();
    rdb::seal(&mut payload, 12);
    let value = rdb::open_value(&payload).unwrap().unwrap();
    assert_eq!(content(&value).unwrap(), expected);
    // Valkey allows later times than Redis.
    let late = content(b"\x16\x01\x01f\x01v\0\0\0\0\0\0\0\x7f").unwrap();
    assert_eq!(late, ["[102] [118] Some(281474976710655)"]);
    assert!(content(b"\x18\0\0\0\0\0\0\x01\0\x01\x01\x01f\x01v").is_err());
}

#[test]
fn strict_reading_refuses_the_later_types() {
    for sample in samples() {
        let is_refused = Value::read_strict(&sample.value).is_err();
        assert_eq!(is_refused, is_after_redis_7_2(&sample));
    }
}

#[test]
fn both_encodings_of_a_listpack_element_of_16383_bytes_are_read() {
    for (length, is_old) in [(&b"\x00\xff\xff"[..], true), (b"\x7f\xff", false)] {
        let elements = [
            b"\x01\0\xf0\xfa\x3f\0\0",
            &[b'x'; 16_378][..],
            length,
            b"\xff",
        ]
        .concat();
        let size = elements.len() as u32 + 4;
        let head = [&b"\x14\x80"[..], &size.to_be_bytes(), &size.to_le_bytes()];
        let value = [head.concat(), elements].concat();
        assert_eq!(content(&value).unwrap().len(), 1);
        let Ok(Value::Set(set)) = Value::read_strict(&value) else {
            panic!("it is a set");
        };
        assert_eq!(set.for_each(&mut |_| Ok(())).is_ok(), is_old);
    }
}

#[test]
fn a_value_that_is_cut_short_or_goes_on_is_refused() {
    for sample in samples() {
        for len in 0..sample.value.len() {
            let cut = content(&sample.value[..len]);
            assert!(cut.is_err(), "form {} of {len} bytes", sample.value[0]);
        }
        let longer = [&sample.value[..], b"\0"].concat();
        assert!(content(&longer).is_err(), "form {}", sample.value[0]);
    }
}

#[test]
fn malformed_values_and_empty_collections_are_refused() {
    for value in [
        &b""[..],
        b"\x06\x00",
        b"\x07\x81",
        b"\x08\x00",
        b"\x16\x00",
        b"\x01\x00",
        b"\x02\x00",
        b"\x03\x00",
        b"\x04\x00",
        b"\x05\x00",
        b"\x0e\x00",
        b"\x12\x00",
        b"\x10\x07\x07\0\0\0\0\0\xff",
        b"\x0b\x08\x02\0\0\0\0\0\0\0",
        b"\x12\x01\x02\x07\x07\0\0\0\0\0\xff",
    ] {
        assert!(content(value).is_err(), "{value:?}");
    }
}

/// A sample in which some bytes are others.
fn spoilt() -> impl Strategy<Value = Vec<u8>> {
    let changes = vec((any::<prop::sample::Index>(), any::<u8>()), 1..4);
    let sample = any::<prop::sample::Index>();
    (sample, changes).prop_map(|(sample, changes)| {
        let mut value = samples().swap_remove(sample.index(samples().len())).value;
        for (at, byte) in changes {
            let at = at.index(value.len());
            value[at] = byte;
        }
        value
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn whatever_the_bytes_are_they_are_read_or_refused(value in spoilt()) {
        content(&value).ok();
    }

    #[test]
    fn strings_and_members_read_back(members in vec((vec(any::<u8>(), 0..70), any::<i64>(), any::<f64>()), 1..9)) {
        let (mut list, mut set) = (Writer::list(members.len() * 2), Writer::sorted_set(members.len()));
        let (mut elements, mut scored) = (Vec::new(), Vec::new());
        for (word, number, score) in members {
            // Of all widths.
            let number = (number >> (word.len() % 64)).to_string();
            list.string(&word);
            list.string(number.as_bytes());
            elements.extend([format!("{word:?}"), format!("{:?}", number.as_bytes())]);
            let score = if score.is_nan() { 0.5 } else { score };
            set.string(&word);
            set.score(score);
            scored.push(format!("{word:?} {score}"));
        }
        prop_assert_eq!(content(open(&list.seal()).unwrap()).unwrap(), elements);
        prop_assert_eq!(content(open(&set.seal()).unwrap()).unwrap(), scored);
    }
}
