//! Compares the lookups of set algebra with a search through all members.

use base::{Db, Timestamp};
use proptest::prelude::*;

use crate::{AnySet, Element, Probes, ShardState};

const DB: Db = Db::new(0);

/// Distinct members in any order: a run of integers of all widths, then also short and long strings.
fn members() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let number = (-40..40_i64, prop_oneof![6 => Just(0), 1 => 0..56])
        .prop_map(|(number, shift)| (number << shift).to_string());
    let any = prop_oneof![10 => number.clone(), 30 => "[ab]{0,6}", 1 => "[ab]{70}"];
    let numbers = prop_oneof![Just(Vec::new()), proptest::collection::vec(number, 0..40)];
    let others = prop_oneof![Just(Vec::new()), proptest::collection::vec(any, 0..50)];
    (numbers, others).prop_map(|(numbers, others)| {
        let mut seen = std::collections::BTreeSet::new();
        let all = numbers.into_iter().chain(others).map(String::into_bytes);
        all.filter(|member| seen.insert(member.clone())).collect()
    })
}

fn content(set: AnySet<'_>) -> Vec<(Vec<u8>, u64)> {
    let mut all = Vec::new();
    set.visit(&mut |member, score| {
        all.push((member.to_bytes().into_owned(), score.to_bits()));
        true
    });
    all
}

proptest! {
    #[test]
    fn probes_find_the_members_of_each_encoding(members in members(), sought in members()) {
        prop_assume!(!members.is_empty());
        let mut state = ShardState::new(1);
        let Ok(()) = state.put_members(DB, b"plain", None, |set| {
            members.iter().for_each(|member| assert!(set.add(member)));
            Ok::<_, !>(())
        });
        let Ok(()) = state.put_sorted_set(DB, b"sorted", None, |set| {
            for (index, member) in members.iter().enumerate() {
                set.set(member, (index % 7) as f64 / 2.0);
            }
            Ok::<_, !>(())
        });
        let sets = [
            AnySet::Plain(state.members(DB, b"plain", Timestamp::ZERO).unwrap().unwrap()),
            AnySet::Sorted(state.sorted_set(DB, b"sorted", Timestamp::ZERO).unwrap().unwrap()),
        ];
        let contents = sets.map(content);
        let mut probes = Probes::new(&state, sets.into_iter());
        for member in sought.iter().chain(&members) {
            let number = crate::number_of(member).map(Element::Number);
            for element in number.into_iter().chain([Element::Bytes(member)]) {
                for (at, content) in contents.iter().enumerate() {
                    let expected = content.iter().find(|(other, _)| other == member).map(|(_, score)| *score);
                    prop_assert_eq!(probes.score(at, element).map(f64::to_bits), expected);
                }
            }
        }
    }
}
