//! The checks of the fuzz target `peer_messages`.

use base::NodeId;
use coordinator::message::{Capture, Message, decode_positions, decode_saved};
use node::transfer::{Chunk, Fetch};
use node::wire;

/// Decodes `bytes` as a payload, and as each message of transfers, captures, saves, `WAIT` and notifications.
///
/// # Panics
/// If a decoder panics, returns more elements than the bytes can hold, or disagrees with its encoder.
pub fn check_peer_message(bytes: &[u8]) {
    let from = NodeId(1);
    let pieces = bytes.chunks(64).map(<[u8]>::to_vec);
    drop(engine::wire::decode_pieces(pieces.collect()));
    for item in wire::items(bytes).into_iter().flatten().flatten() {
        drop(item.for_shard(from));
    }
    let mut again = Vec::new();
    if let Some((id, shard, message)) = Capture::decode(bytes) {
        let decoded = Capture::decode(&message.encode(id, shard));
        assert_eq!(decoded, Some((id, shard, message)));
    }
    if let Ok(fetch) = Fetch::decode(bytes) {
        again.clear();
        fetch.encode(&mut again);
        assert!(bytes.starts_with(&again));
    }
    if let Ok(chunk) = Chunk::decode(bytes) {
        again.clear();
        chunk.encode(&mut again);
        assert!(bytes.starts_with(&again));
    }
    let listed = |kind: u8| match Message::decode(&[&[kind], bytes].concat()) {
        Some(Message::Positions(_, shards)) => shards.len(),
        Some(Message::Save(targets)) => targets.len(),
        _ => 0,
    };
    assert!(wire::EventRef::decode_all(bytes).len() <= bytes.len());
    let counts = [
        (0..=u8::MAX).map(listed).max().unwrap_or(0),
        decode_saved(bytes).map_or(0, |saved| saved.len()),
        decode_positions(bytes).map_or(0, |positions| positions.len()),
    ];
    assert!(counts.iter().all(|count| count * 8 <= bytes.len()));
}

#[cfg(test)]
mod tests {
    use base::Rng;
    use base::field::{put_list, put_record};

    #[test]
    fn random_lists_of_records_pass_the_checks() {
        let mut rng = Rng::new(1);
        let mut noise = |out: &mut Vec<u8>, most| {
            out.extend((0..rng.below(most)).map(|_| *rng.pick(&[0, 0, 0, 0, 0, 1, 2, 255])));
        };
        for count in (0..4).cycle().take(5000) {
            let mut bytes = Vec::new();
            put_record(&mut bytes, |out| {
                noise(out, 5);
                put_list(out, 0..count, |out, _| noise(out, 80));
            });
            super::check_peer_message(&bytes);
            super::check_peer_message(&bytes[4..]);
        }
    }
}
