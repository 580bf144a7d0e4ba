//! Replies as the bytes of a protocol version.

use base::DoubleText;
use commands::Reply;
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

/// The same, but frees each element of an array before it copies the next one, so that a large reply never exists twice.
#[cold]
pub(crate) fn render_freeing(reply: Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    let Reply::Array(replies) = reply else {
        return render(&reply, protocol, out);
    };
    encode::array_header(out, replies.len());
    for reply in replies {
        render_freeing(reply, protocol, out);
    }
}

#[inline(never)]
fn render_other(reply: &Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    match reply {
        Reply::Ok | Reply::Queued | Reply::Bulk(_) | Reply::Null | Reply::Integer(_) => {
            unreachable!("`render` has these")
        }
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
        Reply::Array(replies) => {
            encode::array_header(out, replies.len());
            render_all(replies, protocol, out);
        }
        Reply::Set(replies) => {
            encode::set_header(out, protocol, replies.len());
            render_all(replies, protocol, out);
        }
        Reply::Push(replies) => {
            encode::push_header(out, protocol, replies.len());
            render_all(replies, protocol, out);
        }
        Reply::Map(pairs) => {
            encode::map_header(out, protocol, pairs.len());
            render_pairs(pairs, false, protocol, out);
        }
        Reply::Pairs(pairs) => {
            let nested = protocol == Protocol::Resp3;
            encode::array_header(out, if nested { pairs.len() } else { pairs.len() * 2 });
            render_pairs(pairs, nested, protocol, out);
        }
        Reply::ByKey(pairs) => {
            let nested = protocol == Protocol::Resp2;
            if nested {
                encode::array_header(out, pairs.len());
            } else {
                encode::map_header(out, protocol, pairs.len());
            }
            render_pairs(pairs, nested, protocol, out);
        }
    }
}

/// The replies of pairs in turn, each pair in an array of its own if they are nested.
fn render_pairs(
    pairs: &[(Reply<'_>, Reply<'_>)],
    nested: bool,
    protocol: Protocol,
    out: &mut Vec<u8>,
) {
    for (first, second) in pairs {
        if nested {
            encode::array_header(out, 2);
        }
        render(first, protocol, out);
        render(second, protocol, out);
    }
}

fn render_all(replies: &[Reply<'_>], protocol: Protocol, out: &mut Vec<u8>) {
    for reply in replies {
        render(reply, protocol, out);
    }
}
