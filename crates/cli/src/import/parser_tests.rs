use base::Rng;
use resp::client::request;

use super::writes::Decoder;
use super::{manifest, parser_checks};

const ID: &str = "0123456789012345678901234567890123456789";
const MANIFEST: &[u8] = b"file \"a b.2.incr.aof\" seq 2 type i startoffset 7\nfile old seq 1 type h\n# note\nfile base.rdb seq 2 type b\n";

fn aof() -> Vec<u8> {
    let mut bytes = b"#TS:1700000000\r\n".to_vec();
    for line in [
        "SELECT 1", "SET a 1", "MULTI", "INCR a", "select 2", "DEL b", "exec", "PING",
    ] {
        request(
            &mut bytes,
            &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
        );
    }
    bytes
}

fn transfers() -> [Vec<u8>; 2] {
    let file = b"REDIS0011\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0";
    let head = format!("\n+FULLRESYNC {ID} 7\r\n\n\n");
    let sized = format!("{head}${}\r\n", file.len());
    let marked = format!("{head}$EOF:{ID}\r\n");
    [
        [sized.as_bytes(), file].concat(),
        [marked.as_bytes(), file, ID.as_bytes()].concat(),
    ]
}

/// A file of Redis from the body of its search indexes on, and the commands that follow it.
fn search_samples() -> [Vec<u8>; 2] {
    let file = include_bytes!("../../../../tests/fixtures/search/dump.rdb");
    let changes =
        include_bytes!("../../../../tests/fixtures/search/appendonlydir/appendonly.aof.2.incr.aof");
    let end_of_head = b"\xb1\xd0\x17\x02\x01";
    let at = file.windows(5).position(|it| it == end_of_head).unwrap();
    [file[at + 5..].to_vec(), changes.to_vec()]
}

#[test]
fn transactions_are_units_with_a_database_for_each_command() {
    let (mut decoder, mut units) = (Decoder::new(100, 0), Vec::new());
    decoder.feed(&aof());
    while let Some(unit) = decoder.next_unit().unwrap() {
        units.push(unit.iter().map(|(db, _)| *db).collect::<Vec<_>>());
    }
    assert_eq!(units, [vec![], vec![], vec![1], vec![1, 2], vec![2]]);
    assert_eq!(decoder.position(), (100 + aof().len() as u64, 2));
    decoder.feed(b"*1\r\n$4\r\nPINGxx");
    let error = decoder.next_unit().unwrap_err().to_string();
    assert!(
        error.starts_with(&format!("at byte {}:", 100 + aof().len())),
        "{error}"
    );
}

#[test]
fn a_manifest_lists_its_base_first() {
    assert_eq!(
        manifest::parse(MANIFEST).unwrap(),
        ["base.rdb", "a b.2.incr.aof"]
    );
    for text in [
        "",
        "file ../x seq 1 type i\n",
        "file x seq 1\n",
        "file x seq 1 type i",
    ] {
        assert!(manifest::parse(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn a_snapshot_is_accepted_only_whole() {
    for transfer in transfers() {
        assert_eq!(
            parser_checks::psync(&[&transfer[..], b"*1"].concat()),
            Some(&b"*1"[..])
        );
        for length in 0..transfer.len() {
            assert_eq!(parser_checks::psync(&transfer[..length]), None, "{length}");
        }
    }
}

#[test]
fn damaged_input_is_handled() {
    let [sized, marked] = transfers();
    let mut rng = Rng::new(19);
    let [record, changes] = search_samples();
    for sample in [aof(), MANIFEST.to_vec(), sized, marked, record, changes] {
        for _ in 0..2000 {
            let mut input = sample.clone();
            let mut below = |limit: usize| rng.draw() as usize % limit;
            let (at, byte) = (below(input.len()), sample[below(sample.len())]);
            match below(3) {
                0 => input.truncate(at),
                1 => input.insert(at, byte),
                _ => input[at] = byte,
            }
            parser_checks::writes(&input, below(20));
            parser_checks::indexes(&input);
            parser_checks::manifest(&input);
            parser_checks::psync(&input);
        }
    }
}
