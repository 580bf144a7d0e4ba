//! Two sessions joined by their bytes, each with the secret that the test gives it.

use std::time::Duration;

use base::{Moment, NodeId, Timestamp};

use super::*;
use crate::session::{Input, Session, tests};

const NOW: Moment = Moment {
    wall: Timestamp::from_millis(1_000_000),
    monotonic: Duration::ZERO,
};

/// The node that dialled is 1, the other 2.
fn greeting(side: Side, nonce: Option<Nonce>) -> Greeting {
    let node = match side {
        Side::Dialled => 1,
        Side::Accepted => 2,
    };
    Greeting {
        nonce,
        ..tests::greeting(node, side)
    }
}

/// One side of the connection of that number.
fn side(side: Side, secret: Option<&str>, connection: u64) -> Session {
    session(side, secret.map(Secret::new), connection)
}

fn session(side: Side, secret: Option<Secret>, connection: u64) -> Session {
    let nonce = secret
        .as_ref()
        .map(|secret| secret.nonce(5, ConnectionId(connection)));
    Session::with_secret(
        greeting(side, nonce),
        secret,
        Duration::from_millis(100),
        NOW,
    )
}

/// Passes bytes to a session, and admits any peer that it introduces.
fn feed(session: &mut Session, bytes: &[u8]) -> Result<Vec<Input>, HangUp> {
    session.feed(bytes, NOW);
    let mut inputs = Vec::new();
    while let Some(input) = session.poll(NOW)? {
        if matches!(input, Input::Introduced(_)) {
            session.admit(NOW);
        }
        inputs.push(input);
    }
    Ok(inputs)
}

/// Runs the handshake until both sides are connected or one disconnects. Returns the reason, and whether that was the dialling side.
fn talk(one: &mut Session, two: &mut Session) -> Result<(), (HangUp, bool)> {
    while !(one.is_greeted() && two.is_greeted()) {
        feed(two, &one.take_output()).map_err(|why| (why, false))?;
        feed(one, &two.take_output()).map_err(|why| (why, true))?;
    }
    Ok(())
}

#[test]
fn who_knows_the_secret_is_greeted() {
    for secret in [None, Some("a secret of the cluster")] {
        let (mut one, mut two) = (
            side(Side::Dialled, secret, 1),
            side(Side::Accepted, secret, 9),
        );
        assert_eq!(talk(&mut one, &mut two), Ok(()));
    }
}

#[test]
fn who_does_not_know_it_is_refused_and_told_before_anything_is_believed() {
    for (ours, theirs, expected) in [
        (Some("one"), Some("another"), Refusal::OtherSecret),
        (Some("one"), None, Refusal::OneSecret),
        (None, Some("another"), Refusal::OneSecret),
    ] {
        let (mut one, mut two) = (
            side(Side::Dialled, theirs, 1),
            side(Side::Accepted, ours, 9),
        );
        let (why, is_dialling) = talk(&mut one, &mut two).unwrap_err();
        assert_eq!(why, HangUp::Refused(expected), "{ours:?} {theirs:?}");
        assert!(!is_dialling && !two.is_admitted() && !one.is_admitted());
        assert!(two.farewell(&why));
        let told = feed(&mut one, &two.take_output()).unwrap_err();
        assert!(told.to_string().contains("discovery.secret"), "{told}");
    }
}

#[test]
fn each_step_of_adding_a_secret_connects_to_its_neighbours() {
    let steps = [
        None,
        Some(Usage::Accepted),
        Some(Usage::Preferred),
        Some(Usage::Required),
    ];
    let secret = |step: usize| steps[step].map(|usage| Secret::new("one").used(usage));
    for (dials, accepts) in (0..4).flat_map(|a| (0..4).map(move |b| (a, b))) {
        let mut one = session(Side::Dialled, secret(dials), 1);
        let mut two = session(Side::Accepted, secret(accepts), 9);
        let is_refused = matches!((dials, accepts), (0 | 1, 3) | (2 | 3, 0));
        let outcome = talk(&mut one, &mut two);
        assert_eq!(outcome.is_err(), is_refused, "{dials} to {accepts}");
    }
    let mut stranger = side(Side::Dialled, Some("another"), 1);
    assert!(talk(&mut stranger, &mut session(Side::Accepted, secret(2), 9)).is_err());
}

#[test]
fn what_was_overheard_is_of_no_use() {
    let secret = Some("a secret of the cluster");
    let (mut one, mut two) = (
        side(Side::Dialled, secret, 1),
        side(Side::Accepted, secret, 9),
    );
    let greeting = one.take_output();
    feed(&mut two, &greeting).expect("a greeting");
    let challenge = two.take_output();
    feed(&mut one, &challenge).expect("a challenge");
    let proof = one.take_output();
    feed(&mut two, &proof).expect("a proof");
    let answer = two.take_output();
    // To a node that accepts.
    let mut later = side(Side::Accepted, secret, 10);
    feed(&mut later, &greeting).expect("a greeting");
    assert_eq!(
        feed(&mut later, &proof),
        Err(HangUp::Refused(Refusal::OtherSecret))
    );
    // To a node that dials.
    let mut later = side(Side::Dialled, secret, 2);
    feed(&mut later, &challenge).expect("a challenge");
    assert_eq!(
        feed(&mut later, &answer),
        Err(HangUp::Refused(Refusal::OtherSecret))
    );
}

#[test]
fn a_greeting_without_a_proof_is_not_believed() {
    let secret = Some("a secret of the cluster");
    // A dialling side is answered with the challenge alone.
    let mut two = side(Side::Accepted, secret, 9);
    let guess = side(Side::Dialled, Some("a guess"), 1).take_output();
    assert_eq!(feed(&mut two, &guess), Ok(vec![]));
    assert!(!two.is_admitted());
    let again = feed(&mut two, &guess);
    assert_eq!(again, Err(HangUp::Protocol("duplicate handshake")));
    // The same for the accepting side.
    let mut one = side(Side::Dialled, secret, 1);
    let unproved = greeting(Side::Accepted, Some([7; NONCE_LEN]));
    let mut bytes = Vec::new();
    frame::encode(&mut bytes, Kind::GREETING, &unproved.encode());
    let refused = feed(&mut one, &bytes);
    assert_eq!(refused, Err(HangUp::Refused(Refusal::OtherSecret)));
}

#[test]
fn nonces_never_come_again() {
    let secret = Secret::new("a secret of the cluster");
    let nonce = |run, connection| secret.nonce(run, ConnectionId(connection));
    assert_ne!(nonce(1, 1), nonce(1, 2));
    assert_ne!(nonce(1, 1), nonce(2, 1));
    assert_ne!(
        nonce(1, 1),
        Secret::new("another").nonce(1, ConnectionId(1))
    );
    assert_eq!(format!("{secret:?}"), "<redacted>");
}

#[test]
fn a_greeting_that_is_for_another_node_is_not_taken_but_answered() {
    let to = |to| Greeting {
        to: Some(NodeId(to)),
        ..greeting(Side::Dialled, None)
    };
    let session = |own| Session::new(own, Duration::from_millis(100), NOW);
    let (mut one, mut two) = (session(to(2)), side(Side::Accepted, None, 9));
    assert_eq!(talk(&mut one, &mut two), Ok(()));
    let (mut one, mut two) = (session(to(3)), side(Side::Accepted, None, 9));
    let why = feed(&mut two, &one.take_output()).unwrap_err();
    let (expected, found) = (NodeId(3), NodeId(2));
    assert_eq!(why, HangUp::OtherNode { expected, found });
    assert!(two.farewell(&why) && !two.is_admitted());
    one.feed(&two.take_output(), NOW);
    assert!(matches!(one.poll(NOW), Ok(Some(Input::Introduced(who))) if who.node_id == found));
}
