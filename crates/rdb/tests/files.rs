//! Dump files are read entry by entry, and whatever is wrong with one is noticed.

use std::io::BufReader;

use rdb::{File, FileError, Part};

use crate::samples::all_samples as samples;

/// A file with that content, and its checksum.
fn file(content: &[u8]) -> Vec<u8> {
    file_of(b"REDIS0011", content)
}

fn file_of(header: &[u8], content: &[u8]) -> Vec<u8> {
    let mut file = [header, content, b"\xff"].concat();
    // A payload ends with the same checksum, of what is before its last eight bytes.
    let mut payload = file.clone();
    let version = payload.split_off(payload.len() - 2);
    rdb::seal(
        &mut payload,
        u16::from_le_bytes(version.try_into().unwrap()),
    );
    file.extend_from_slice(payload.last_chunk::<8>().unwrap());
    file
}

fn read(bytes: &[u8]) -> Result<Vec<Part>, FileError> {
    let mut file = File::open(bytes)?;
    file.keep_only_tags(|_| false);
    let mut parts = Vec::new();
    while let Some(part) = file.next_part()? {
        parts.push(part);
    }
    assert_eq!(file.offset(), bytes.len() as u64);
    Ok(parts)
}

/// All samples, each as the value of a key that is its number, behind notes of all kinds.
fn whole() -> Vec<u8> {
    let mut content =
        b"\xfa\x09redis-ver\x057.2.5\xfa\x0aredis-bits\xc0\x40\xfe\x03\xfb\x20\x01".to_vec();
    for (number, sample) in samples().iter().enumerate() {
        content.extend_from_slice(match number % 4 {
            0 => b"",
            1 => b"\xfc\x10\x27\0\0\0\0\0\0".as_slice(),
            2 => b"\xfd\x0a\0\0\0\xf9\x05",
            _ => b"\xf8\x41\0\xf4\x01\x02\x03",
        });
        content.push(sample.value[0]);
        content.extend_from_slice(&[0xc0, number as u8]);
        content.extend_from_slice(&sample.value[1..]);
    }
    file(&content)
}

#[test]
fn values_stand_in_a_file_as_in_payloads() {
    let parts = read(&whole()).unwrap();
    assert_eq!(parts.len(), samples().len());
    for (number, (part, sample)) in parts.into_iter().zip(samples()).enumerate() {
        let Part::Entry(entry) = part else {
            panic!("{part:?}")
        };
        assert_eq!(entry.db, 3);
        assert_eq!(entry.key, number.to_string().as_bytes());
        assert_eq!(entry.value, Ok(sample.value), "{}", sample.kind);
        let expires_at = matches!(number % 4, 1 | 2).then_some(10_000);
        assert_eq!(entry.expires_at, expires_at);
    }
}

#[test]
fn what_cannot_be_taken_is_passed_over_and_told() {
    // The id of ReJSON-RL, and what a module may write.
    let id: &[u8] = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03";
    let written: &[u8] = b"\x01\x05\x02\x06\x03abcd\x04abcdefgh\x05\x02hi\x00";
    let content = [
        b"\xf5\x14#!lua name=mine\nhi()\xf7",
        id,
        b"\x02\x01",
        written,
        b"\x07\x04json",
        id,
        written,
        b"\x1c\x05array\x03\x01\x07\x00\x03\x01z\x01\x01integer!\x09\x00\x02hi",
        // Key metadata that is required, and such that may be ignored.
        b"\xf3\x01\x00\x83\x10\0\x02\x05\0\x00\x04meta\x01v",
        b"\xf3\x01\x01\x83\x10\0\x02\x05\0",
        b"\x00\x01k\x01v",
    ];
    let parts = read(&file(&content.concat())).unwrap();
    let told: Vec<String> = parts
        .into_iter()
        .map(|part| match part {
            Part::Functions(text) | Part::MemberTtls(_, text) => String::from_utf8(text).unwrap(),
            Part::Module(name) => name,
            Part::SearchIndexes(_) => "search indexes".into(),
            Part::Entry(entry) => {
                let key = String::from_utf8(entry.key).unwrap();
                match entry.value {
                    Ok(value) => format!("{key} {value:?}"),
                    Err(foreign) => format!("{key}: {foreign}"),
                }
            }
        })
        .collect();
    assert_eq!(
        told,
        [
            "#!lua name=mine\nhi()".to_owned(),
            "ReJSON-RL".to_owned(),
            "json: values of the module type ReJSON-RL".to_owned(),
            "array: values of the type array".to_owned(),
            "meta: keys with module metadata of the class ABCD".to_owned(),
            "k [0, 1, 118]".to_owned(),
        ]
    );
    let unknown = file(b"\x1d\x01k\x01v");
    assert!(matches!(
        read(&unknown),
        Err(FileError::Unknown { kind: 29, .. })
    ));
}

#[test]
fn tagged_values_are_kept_whole_or_dropped_by_flavor() {
    use rdb::{FileWriter, Flavor, Loss, TypeTag};
    let values: [(&[u8], _); 2] = [
        (
            b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x00",
            TypeTag::Module(*b"ReJSON-RL"),
        ),
        (b"\x1c\x01\x00\x00\x03\x01v", TypeTag::Array),
    ];
    for (flavor, keeps) in [
        (Flavor::Backup, true),
        (Flavor::Redis8, true),
        (Flavor::Redis7, false),
        (Flavor::Valkey9, false),
    ] {
        for (value, tag) in values {
            let mut writer = FileWriter::new(Vec::new(), flavor).unwrap();
            let losses = writer
                .convert_entry(0, b"k", Some(5), value, &rdb::Overflow::default())
                .unwrap();
            assert_eq!(losses, (!keeps).then_some(Loss::Key(tag)).as_slice());
            assert_eq!(writer.needs_redis_8(), keeps);
            let bytes = writer.finish().unwrap();
            let mut file = File::open(&bytes[..]).unwrap();
            let found = file.next_part().unwrap().map(|part| match part {
                Part::Entry(entry) => entry.value.unwrap(),
                other => panic!("{other:?}"),
            });
            assert_eq!(found.as_deref(), keeps.then_some(value));
            assert_eq!(file.needs_redis_8(), keeps);
        }
    }
}

#[test]
fn the_header_decides_what_the_disputed_bytes_mean() {
    let value = |header: &[u8], content: &[u8]| match read(&file_of(header, content))?.pop() {
        Some(Part::Entry(entry)) => Ok::<_, FileError>(entry.value.unwrap()),
        other => panic!("{other:?}"),
    };
    // A slot import, then a hash.
    let valkey = b"\xf3\x03job\x01\x00\x05\x16\x01k\x01\x01f\x01v\x09\0\0\0\0\0\0\0";
    let expected = b"\x16\x01\x01f\x01v\x09\0\0\0\0\0\0\0";
    assert_eq!(value(b"VALKEY080", valkey).unwrap(), expected);
    let redis = b"\x16\x01k\x01\x09\x01f\x01v";
    let expected = b"\x18\x01\0\0\0\0\0\0\0\x01\x09\x01f\x01v";
    assert_eq!(value(b"REDIS0012", redis).unwrap(), expected);
    let error = value(b"VALKEY080", b"\x18\x01k").unwrap_err();
    assert_eq!(error.to_string(), "after 10 bytes: unsupported RDB type 24");
}

/// Describes all parts, or the error. Also returns how many entries came from the buffer.
fn describe(bytes: &[u8], buffer_bytes: usize) -> (Result<Vec<String>, String>, usize) {
    let (mut parts, mut buffered) = (Vec::new(), 0);
    let mut read = || {
        let mut input = BufReader::with_capacity(buffer_bytes, bytes);
        let mut file = File::open(&mut input)?;
        loop {
            file.visit_buffered(|it| {
                let mut payload = Vec::new();
                it.write_payload(&mut payload);
                assert_eq!(payload.len(), it.payload_bytes());
                let value = rdb::open(&payload).ok();
                parts.push(format!("{:?}", (it.db, &it.key, it.expires_at, value)));
                buffered += 1;
                buffered % 3 != 0
            });
            parts.push(match file.next_part()? {
                Some(Part::Entry(it)) => {
                    format!("{:?}", (it.db, it.key, it.expires_at, it.value.ok()))
                }
                Some(other) => format!("{other:?}"),
                None => return Ok::<_, FileError>(()),
            });
        }
    };
    let result = read().map_err(|error| error.to_string());
    (result.map(|()| parts), buffered)
}

#[test]
fn buffered_entries_are_those_that_are_read_otherwise() {
    let keydb = file(
        b"\x00\x01a\x01v\xfe\x02\xf8\x07\xf9\x05\x02\x01s\x01\x01m\xfa\x14keydb-subexpire-when\x011\x00\x01b\x01v",
    );
    let plain = |bytes: &[u8]| describe(bytes, 0).0;
    assert!(plain(&keydb).unwrap()[2].starts_with("MemberTtls(2, [115])"));
    for whole in [whole(), keydb] {
        assert!(describe(&whole, whole.len()).1 >= 3);
        for buffer_bytes in (1..100).chain([whole.len()]) {
            assert_eq!(describe(&whole, buffer_bytes).0, plain(&whole));
        }
        for at in 9..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << (at % 8);
            for bytes in [&damaged, &whole[..at]] {
                assert_eq!(describe(bytes, whole.len()).0, plain(bytes), "byte {at}");
            }
        }
    }
}

#[test]
fn nothing_is_read_beyond_the_checksum() {
    let bytes = [whole(), b"*1\r\n".to_vec()].concat();
    let mut file = File::open(&bytes[..]).unwrap();
    while file.next_part().unwrap().is_some() {}
    assert_eq!(*file.get_mut(), b"*1\r\n");
}

#[test]
fn a_damaged_file_is_noticed() {
    let whole = whole();
    for len in 0..whole.len() {
        let error = read(&whole[..len]).unwrap_err().to_string();
        assert_eq!(error, format!("after {len} bytes: unexpected end of file"));
    }
    // Before that, the version may become one without a checksum.
    for at in 9..whole.len() - 8 {
        for bit in 0..8 {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            assert!(read(&damaged).is_err(), "bit {bit} of byte {at}");
        }
    }
    let mut without = whole;
    let end = without.len() - 8;
    without[end..].fill(0);
    assert!(
        read(&without).is_ok(),
        "a Redis may be told to write no checksum"
    );
}

#[test]
fn lists_and_streams_are_the_same_with_their_nodes_in_a_temporary_file() {
    use rdb::{Entry, FileWriter, Flavor, Value};
    let content = |entry: &Entry| {
        let (value, mut parts) = (entry.value.as_ref().unwrap(), Vec::new());
        let mut note = |part: String| {
            parts.push(part);
            Ok(())
        };
        let read = match Value::read_with(value, &entry.overflow).unwrap() {
            Value::List(list) => list.for_each(&mut |it| note(format!("{it:?}"))),
            Value::Stream(stream) => stream.for_each(&mut |it| note(format!("{it:?}"))),
            _ => Ok(()),
        };
        let mut out = FileWriter::new(Vec::new(), Flavor::Redis7).unwrap();
        (out.convert_entry(0, b"k", None, value, &entry.overflow)).unwrap();
        (
            read,
            parts,
            out.finish().unwrap(),
            entry.overflow.join(value),
        )
    };
    let bytes = whole();
    for limit in [0, 5, 40] {
        let (mut file, mut overflows) = (File::open(&bytes[..]).unwrap(), 0);
        file.overflow_beyond(limit, || Some(Box::new(std::io::Cursor::new(Vec::new()))));
        for part in read(&bytes).unwrap() {
            let (Part::Entry(whole), Ok(Some(Part::Entry(entry)))) = (part, file.next_part())
            else {
                panic!("there are only entries");
            };
            assert_eq!(content(&entry), content(&whole));
            overflows += usize::from(!entry.overflow.is_empty());
        }
        assert!(overflows >= 2 && file.next_part().unwrap().is_none());
    }
}
