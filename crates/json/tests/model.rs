//! Random changes against a plain tree, and damaged input.

use base::Rng;
use json::codec::cbor;
use json::{Node, Step};

use crate::parse;
use crate::readers::{assert_same, check_document, check_encodings, check_path, pieces_of};

pub(crate) enum Model {
    Scalar(String),
    Array(Vec<Model>),
    Object(Vec<(String, Model)>),
}

impl Model {
    fn float(rng: &mut Rng) -> Model {
        Model::Scalar(format!("{}.03125", rng.below(1_000_000)))
    }

    pub(crate) fn random(rng: &mut Rng, depth: usize) -> Model {
        let len = *rng.pick(&[0, 1, 3, if depth == 1 { 90 } else { 5 }]);
        match rng.below(if depth == 0 { 3 } else { 6 }) {
            0 => Model::float(rng),
            1 => Model::Scalar(
                rng.pick(&["null", "true", "-7", r#""]\\\",é""#])
                    .to_string(),
            ),
            2 => Model::Scalar(format!("\"{}\"", "x".repeat(rng.index(40 + 1600 * depth)))),
            3 => Model::Array((0..2 * len).map(|_| Model::float(rng)).collect()),
            4 => Model::Array((0..len).map(|_| Model::random(rng, depth - 1)).collect()),
            _ => Model::Object(
                (0..len)
                    .map(|at| (format!("m\"{at}"), Model::random(rng, depth - 1)))
                    .collect(),
            ),
        }
    }

    pub(crate) fn text(&self) -> String {
        let member = |(name, value): &(String, Model)| format!("{name:?}:{}", value.text());
        match self {
            Model::Scalar(text) => text.clone(),
            Model::Array(items) => format!(
                "[{}]",
                Vec::from_iter(items.iter().map(Model::text)).join(",")
            ),
            Model::Object(members) => format!(
                "{{{}}}",
                Vec::from_iter(members.iter().map(member)).join(",")
            ),
        }
    }

    /// Makes the same change here and in the document, in which this is at `location`.
    fn change(&mut self, root: &mut Node, mut location: Vec<Step>, rng: &mut Rng) {
        let new = if rng.per_mille(700) {
            Model::float(rng)
        } else {
            Model::random(rng, 1)
        };
        let (node, choice) = (parse(&new.text()), rng.below(5));
        match self {
            Model::Array(items) if choice < 3 && !items.is_empty() => {
                let at = rng.index(items.len());
                location.push(Step::Element(at));
                items[at].change(root, location, rng);
            }
            Model::Array(items) => {
                let (start, added) = (rng.index(items.len() + 1), rng.index(2));
                let range = start..items.len().min(start + rng.pick(&[0, 0, 1, 9, 50]));
                root.edit(&location, &mut |it| {
                    it.splice(range.clone(), &vec![node.clone(); added]);
                });
                items.splice(range, [new].into_iter().take(added));
            }
            Model::Object(members) if choice < 4 && !members.is_empty() => {
                let at = rng.index(members.len());
                let step = Step::Member(members[at].0.as_str().into());
                if choice < 3 {
                    location.push(step);
                    return members[at].1.change(root, location, rng);
                }
                root.edit(&location, &mut |it| it.remove(&step));
                members.swap_remove(at);
            }
            Model::Object(members) => {
                let name = rng.draw().to_string();
                root.edit(&location, &mut |it| {
                    it.add_member(&name.as_str().into(), &node);
                });
                members.push((name, new));
            }
            Model::Scalar(_) => {
                root.edit(&location, &mut |it| *it = node.clone());
                *self = new;
            }
        }
    }
}

#[test]
fn a_changed_document_is_like_a_parsed_one_and_its_shares_stay() {
    for seed in 0..30 {
        let rng = &mut Rng::new(seed);
        let mut model = Model::random(rng, 1 + seed as usize % 3);
        let mut root = parse(&model.text());
        for _ in 0..25 {
            let (shared, before) = (root.clone(), model.text());
            (0..4).for_each(|_| model.change(&mut root, Vec::new(), rng));
            assert_eq!(shared.view().to_text(), before);
            assert_same(&root, &parse(&model.text()));
        }
        check_encodings(&root);
    }
}

#[test]
fn the_form_changes_at_the_same_length_on_every_way() {
    for len in 1520..1540 {
        let string = format!("\"{}\"", "x".repeat(len));
        let (mut array, mut object) = (parse("[1]"), parse(r#"{"a":1}"#));
        array.splice(0..0, &[parse(&string)]);
        object.add_member(&"b".into(), &parse(&string));
        assert_same(
            &object,
            &parse(&format!(r#"{{"a":{string},"b":{string},"a":1}}"#)),
        );
        for node in [array, object] {
            assert_eq!(
                node.view().as_text().is_some(),
                node.size().text_bytes <= 1536
            );
            check_encodings(&node);
        }
    }
}

#[test]
fn an_insertion_changes_few_pieces() {
    let mut root = parse(&format!("{:?}", Vec::from_iter(0..5000)));
    let before = pieces_of(&root);
    root.splice(1000..1000, &[Node::NULL]);
    let changed = pieces_of(&root)
        .into_iter()
        .filter(|it| !before.contains(it));
    assert!(before.len() > 50 && changed.count() <= 4);
}

#[test]
fn damaged_input_is_refused_or_read_consistently() {
    let text = r#"{"a":[0.1,2.5],"b":["\né",null,-3,{"c":true}]}"#;
    let typed = json::codec::text::read(text, Some(json::Precision::F16), usize::MAX)
        .unwrap()
        .node;
    let (rng, mut binary) = (&mut Rng::new(1), Vec::new());
    cbor::write(typed.view(), &mut binary);
    let bson = b"\x16\0\0\0\x04a\0\x0e\0\0\0\x020\0\x02\0\0\0x\0\0\0";
    let path = br#"$..[?(@.a==null||@[0,-1]>0.1&&@=~"[a-x]{2}")]['a',0:2].*"#;
    for sample in [
        text.as_bytes(),
        &binary,
        &pieces_of(&typed).concat(),
        bson,
        path,
    ] {
        assert!(check_document(sample) + check_path(&sample[..sample.len() - 2]) > 0);
        for _ in 0..1500 {
            let (mut input, at) = (sample.to_vec(), rng.index(sample.len()));
            let new = [*rng.pick(sample), rng.draw() as u8];
            input.splice(
                at..at + rng.index(2),
                new[rng.index(2)..][..rng.index(2)].to_vec(),
            );
            check_document(&input);
            check_path(&input);
        }
    }
}

#[test]
fn a_search_finds_and_counts_what_single_comparisons_do() {
    let long = format!("\"{}\"", "x".repeat(5000));
    let texts = r#"0 0.0 -0.0 10 10.0 1.5 null true "1.5" "a\"," [] [0.0] {"a":[1,"]"]} 18446744073709551615"#;
    let texts = Vec::from_iter(texts.split(' ').chain([&*long]));
    let rng = &mut Rng::new(1);
    for _ in 0..300 {
        // The first choice makes packed arrays, and the second mostly texts.
        let choices = *rng.pick(&[&texts[1..3], &texts[..texts.len() - 1], &texts[..]]);
        let len = *rng.pick(&[0, 3, 30, 500]);
        let elements = Vec::from_iter((0..len).map(|_| *rng.pick(choices)));
        let array = parse(&format!("[{}]", elements.join(",")));
        let (array, sought) = (array.view(), parse(texts[rng.index(texts.len())]));
        let range = rng.index(len + 1)..rng.index(len + 3);
        let [mut work, mut expected_work] = [(); 2].map(|()| json::Work::within(usize::MAX));
        let mut children = range.clone().zip(array.children_from(range.start));
        let expected = children.find(|it| {
            it.1.value
                .equals(sought.view(), &mut expected_work)
                .unwrap()
        });
        let found = array.position(range, sought.view(), &mut work).unwrap();
        assert_eq!(
            (found, work.steps()),
            (expected.map(|it| it.0), expected_work.steps())
        );
        assert_eq!(array.len(), len);
    }
}
