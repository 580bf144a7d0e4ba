//! Two sessions joined by their bytes, each with the keys that the test gives it.

use std::time::Duration;

use base::{ClusterId, Moment, Timestamp};

use super::*;
use crate::greeting::Version;
use crate::session::{Input, Session, tests};

const NOW: Moment = Moment {
    wall: Timestamp::from_millis(1_000_000),
    monotonic: Duration::ZERO,
};

/// Each letter is a trait of the node: `a` and `b` are passwords that it accepts, and `-` stands for none at all. `A` is configured but
/// overridden, `K` and `L` are cluster keys, `m` makes it a member of a cluster, and `o` a node of protocol 1.1.
fn keys(traits: &str) -> Keys {
    let secret = |letter: char| Secret::new(&letter.to_string());
    let those = |letters: &'static str| traits.chars().filter(move |it| letters.contains(*it));
    Keys {
        passwords: (those("ab-").next()).map(|_| those("ab").map(secret).collect()),
        configured: those("A").next().map(|_| secret('a')),
        cluster: those("KL").next().map(secret),
        members: Arc::default(),
    }
}

fn greeting(side: Side, traits: &str) -> Greeting {
    let mut own = tests::greeting(1 + u64::from(side == Side::Accepted), side);
    own.cluster_id = traits.contains(['m', 'K', 'L']).then_some(ClusterId(7));
    if traits.contains('o') {
        (own.protocol, own.version) = (Version { major: 1, minor: 1 }, "0.4.0".into());
    }
    own
}

fn session(side: Side, traits: &str, nonce: u8) -> Session {
    let gate = Gate::new(keys(traits), [nonce; 16]);
    let heartbeat = Duration::from_millis(100);
    Session::guarded(greeting(side, traits), None, gate, heartbeat, NOW)
}

fn feed(session: &mut Session, bytes: &[u8]) -> Result<(), HangUp> {
    session.feed(bytes, NOW);
    while let Some(input) = session.poll(NOW)? {
        if matches!(input, Input::Introduced(_)) {
            session.admit(NOW);
        }
    }
    Ok(())
}

/// The side that refuses the other for lack of a proof, if any.
fn refuser(one: &mut Session, two: &mut Session) -> Option<Side> {
    let mut round = || {
        feed(two, &one.take_output()).map_err(|why| (why, Side::Accepted))?;
        feed(one, &two.take_output()).map_err(|why| (why, Side::Dialled))
    };
    let Err((why, side)) = (0..3).try_for_each(|_| round()) else {
        assert!(one.is_greeted() && two.is_greeted());
        return None;
    };
    assert!(matches!(why, HangUp::Refused(Refusal::Unproven { .. })));
    Some(side)
}

#[test]
fn a_node_with_a_password_admits_only_nodes_that_prove_a_key() {
    let (dialler, acceptor) = (Some(Side::Dialled), Some(Side::Accepted));
    for (dials, accepts, expected) in [
        // A new node and a member.
        ("", "K", None),
        ("a", "K", None),
        ("a", "Ka", None),
        ("b", "Kab", None),
        ("Kab", "b", None),
        ("", "Ka", acceptor),
        ("b", "Ka", acceptor),
        ("a", "KbA", acceptor),
        ("a", "K-", acceptor),
        ("o", "Ka", acceptor),
        ("Ka", "", dialler),
        ("Ka", "o", dialler),
        ("KbA", "a", dialler),
        ("K", "a", acceptor),
        // Members, and nodes that claim to be.
        ("Ka", "Kb", None),
        ("K", "Kb", None),
        ("Kb", "K", None),
        ("ma", "Ka", None),
        ("m", "Ka", acceptor),
        ("L", "Ka", acceptor),
        // Initial members.
        ("a", "a", None),
        ("", "a", acceptor),
        ("a", "", dialler),
        // During an upgrade.
        ("mo", "ma", None),
        ("ma", "mo", None),
        ("ma", "mb", None),
        ("a", "mo", None),
        ("", "ma", acceptor),
    ] {
        let mut one = session(Side::Dialled, dials, 1);
        let mut two = session(Side::Accepted, accepts, 2);
        assert_eq!(refuser(&mut one, &mut two), expected, "{dials} {accepts}");
    }
}

#[test]
fn a_recorded_handshake_is_refused_and_gets_only_a_nonce() {
    let mut one = session(Side::Dialled, "a", 1);
    let mut two = session(Side::Accepted, "Ka", 2);
    let mut recorded = one.take_output();
    feed(&mut two, &recorded).unwrap();
    feed(&mut one, &two.take_output()).unwrap();
    recorded.extend(one.take_output());
    assert_eq!(
        feed(&mut session(Side::Accepted, "Ka", 2), &recorded),
        Ok(())
    );

    let mut later = session(Side::Accepted, "Ka", 3);
    let refusal = HangUp::Refused(Refusal::Unproven { member: None });
    assert_eq!(feed(&mut later, &recorded), Err(refusal));
    let mut challenge = Vec::new();
    frame::encode(&mut challenge, Kind::CHALLENGE, &[3; 16]);
    assert_eq!(later.take_output(), challenge);
}

#[test]
fn only_members_stay_connected_when_the_cluster_gets_a_password() {
    for (dials, member, stays) in [("", 1, true), ("", 3, false), ("o", 1, false)] {
        let mut two = session(Side::Accepted, "K", 2);
        assert_eq!(
            refuser(&mut session(Side::Dialled, dials, 1), &mut two),
            None
        );
        assert_eq!(two.check_keys(|| keys("K")), Ok(()));
        let members = Arc::new([NodeId(member)].into());
        let closed = Keys {
            members,
            ..keys("Ka")
        };
        assert_eq!(two.check_keys(|| closed).is_ok(), stays);
    }
}
