//! Batches, appends and unread locations against single edits.

use base::Rng;
use json::{Batch, Cost, Node, Path, Step, Work};

use crate::model::Model;
use crate::parse;
use crate::readers::{assert_same, check_encodings};

const PATHS: [&str; 9] = [
    "$.*",
    "$.*.*",
    "$.*.*.*",
    "$..*",
    "$.*[1]",
    "$.*[-1]",
    "$.*[2,0,0]",
    r#"$.*['m"1']"#,
    r#"$['m"0'][?(@>$['m"1'][0])]"#,
];

#[test]
fn a_batch_has_the_result_and_the_costs_of_single_edits() {
    let mut replaced = 0;
    for seed in 0..600 {
        let rng = &mut Rng::new(seed);
        let root = parse(&Model::random(rng, 1 + seed as usize % 3).text());
        let values = [0, 0, 1].map(|depth| parse(&Model::random(rng, depth).text()));
        for path in PATHS.map(|it| Path::parse(it).unwrap()) {
            let work = &mut Work::within(usize::MAX);
            let targets = path.locate(root.view(), work).unwrap();
            let (mut batch, mut expected) = (Batch::new(&root), root.clone());
            let choices = 1 + rng.index(values.len());
            for (location, target) in &targets {
                if !batch.seek(location, *target) {
                    break;
                }
                let current = expected.view().at(location).unwrap();
                assert_eq!(current.to_text(), target.to_text());
                let new = rng.pick(&values[..choices]);
                // A refused replacement changes nothing, so the batch can go on.
                let Some(cost) = rng
                    .per_mille(900)
                    .then(|| batch.replace(new.view()))
                    .flatten()
                else {
                    continue;
                };
                let (steps, before) = (expected.view().steps_to(location), expected.size());
                expected.edit(location, &mut |it| *it = new.clone());
                let added_bytes = expected.size().data_bytes.saturating_sub(before.data_bytes);
                assert_eq!(cost, Cost { steps, added_bytes });
                replaced += 1;
            }
            let mut changed = root.clone();
            batch.finish().inspect(|it| it.apply(&mut changed));
            assert_same(&changed, &expected);
        }
    }
    assert!(replaced > 5000, "{replaced}");
}

#[test]
fn a_change_that_a_path_does_not_read_keeps_its_matches() {
    let mut unread = 0;
    for seed in 0..300 {
        let rng = &mut Rng::new(seed);
        let original = parse(&Model::random(rng, 2 + seed as usize % 2).text());
        let all = Path::parse("$..*").unwrap();
        let all = all.locate(original.view(), &mut Work::within(usize::MAX));
        let all = all.unwrap();
        for path in PATHS.map(|it| Path::parse(it).unwrap()) {
            let select = |root: &Node| {
                let work = &mut Work::within(usize::MAX);
                let matches = path.select(root.view(), work).unwrap().into_iter();
                let texts = Vec::from_iter(matches.map(|it| it.to_text().into_owned()));
                (texts, work.steps())
            };
            let mut root = original.clone();
            for _ in 0..all.len().min(8) {
                let (location, new) = (&rng.pick(&all).0, parse(&Model::random(rng, 1).text()));
                if path.may_read(location) || root.view().at(location).is_none() {
                    continue;
                }
                match location.split_last() {
                    Some((step @ Step::Member(_), parent)) if rng.per_mille(300) => {
                        root.edit(parent, &mut |it| it.remove(step));
                    }
                    _ => root.edit(location, &mut |it| *it = new.clone()),
                }
                unread += 1;
            }
            let (before, after) = (select(&original), select(&root));
            assert_eq!(before.0, after.0);
            let text_bytes = root.size().text_bytes;
            assert!(after.1 <= Path::steps_after_changes(before.1, path.segments(), text_bytes));
        }
    }
    assert!(unread > 500, "{unread}");
}

#[test]
fn an_appended_string_is_like_a_parsed_one_and_its_shares_stay() {
    let rng = &mut Rng::new(1);
    let (mut root, mut escaped) = (parse(r#"[""]"#), String::new());
    for round in 0..120 {
        let part = rng.pick(&["", "x", "é", r"\\u", r#"\""#, r"\u0001", r"\n"]);
        let part = part.repeat(rng.index(100));
        let shared = (round % 3 == 0).then(|| (root.clone(), format!("[\"{escaped}\"]")));
        let suffix = parse(&format!("\"{part}\""));
        root.edit(&[Step::Element(0)], &mut |it| it.append(suffix.view()));
        escaped += &part;
        assert_same(&root, &parse(&format!("[\"{escaped}\"]")));
        let string = root.view().at(&[Step::Element(0)]).unwrap();
        assert_eq!(string.string_len(), string.string().map(|it| it.len()));
        if let Some((shared, before)) = shared {
            assert_eq!(shared.view().to_text(), before);
        }
    }
    assert!(escaped.len() > 8192);
    check_encodings(&root);
}
