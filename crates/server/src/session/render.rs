//! Encodes replies in RESP2 or RESP3.

use base::DoubleText;
use engine::Reply;
use resp::Protocol;
use resp::encode;

/// Appends the reply to `out`.
#[inline(always)]
pub(crate) fn render(reply: &Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    match reply {
        Reply::Ok => encode::ok(out),
        Reply::Queued => out.extend_from_slice(encode::QUEUED),
        Reply::Bulk(bytes) => encode::bulk(out, bytes),
        Reply::Null => encode::null(out, protocol),
        Reply::Integer(number) => encode::integer(out, *number),
        other => render_other(other, protocol, out),
    }
}

/// As [`render`], but frees each element before it copies the next one, so that a large reply never exists twice.
#[cold]
pub(crate) fn render_freeing(reply: Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    if let Reply::ByProtocol(both) = reply {
        let chosen = (*both)
            .into_iter()
            .nth(usize::from(protocol == Protocol::Resp3));
        return render_freeing(chosen.expect("there are two"), protocol, out);
    }
    let Some(nests_pairs) = render_header(&reply, protocol, out) else {
        return render(&reply, protocol, out);
    };
    let mut is_first = false;
    reply.into_each(|element| {
        is_first = !is_first;
        if nests_pairs && is_first {
            encode::array_header(out, 2);
        }
        render_freeing(element, protocol, out);
    });
}

/// Appends the header of a reply that holds others, and returns whether each of its pairs is an array of its own.
#[inline]
fn render_header(reply: &Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) -> Option<bool> {
    match (reply, protocol) {
        (Reply::Array(replies), _) => encode::array_header(out, replies.len()),
        (Reply::Set(replies), _) => encode::set_header(out, protocol, replies.len()),
        (Reply::Push(replies), _) => encode::push_header(out, protocol, replies.len()),
        (Reply::Pairs(pairs), Protocol::Resp3) | (Reply::ByKey(pairs), Protocol::Resp2) => {
            encode::array_header(out, pairs.len());
            return Some(true);
        }
        (Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs), _) => {
            encode::map_header(out, protocol, pairs.len());
        }
        _ => return None,
    }
    Some(false)
}

#[inline(never)]
fn render_other(reply: &Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    match reply {
        Reply::Ok | Reply::Queued | Reply::Bulk(_) | Reply::Null | Reply::Integer(_) => {
            unreachable!("`render` has these")
        }
        Reply::ByProtocol(both) => render(
            &both[usize::from(protocol == Protocol::Resp3)],
            protocol,
            out,
        ),
        Reply::Halted(_) => encode::error(out, "TRYAGAIN the command has not run; send it again"),
        Reply::NullArray => encode::null_array(out, protocol),
        Reply::Simple(text) => encode::simple(out, text),
        Reply::Status(text) => encode::simple(out, text),
        Reply::Error(text) => encode::error(out, text),
        Reply::Double(number) | Reply::Decimal(number) => {
            encode::double(out, protocol, DoubleText::new(*number).as_bytes());
        }
        Reply::LongDouble(digits) => encode::double(out, protocol, digits.as_bytes()),
        Reply::Boolean(truth) => encode::boolean(out, protocol, *truth),
        Reply::BigNumber(digits) => encode::big_number(out, protocol, digits),
        Reply::Verbatim { format, text } => {
            encode::verbatim(out, protocol, *format, text.as_bytes());
        }
        Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
            render_header(reply, protocol, out);
            for reply in replies {
                render(reply, protocol, out);
            }
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            let nests_pairs = render_header(reply, protocol, out) == Some(true);
            for (first, second) in pairs {
                if nests_pairs {
                    encode::array_header(out, 2);
                }
                render(first, protocol, out);
                render(second, protocol, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freeing_renders_the_same() {
        let pairs = || {
            vec![
                (Reply::ONE, Reply::Set(vec![Reply::Null])),
                (Reply::Ok, Reply::Double(0.5)),
            ]
        };
        let reply = Reply::Array(vec![
            Reply::Map(pairs()),
            Reply::Pairs(pairs()),
            Reply::ByKey(pairs()),
            Reply::Push(vec![]),
        ]);
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let (mut kept, mut freed) = (Vec::new(), Vec::new());
            render(&reply, protocol, &mut kept);
            render_freeing(reply.clone(), protocol, &mut freed);
            assert_eq!(freed, kept);
        }
    }
}
