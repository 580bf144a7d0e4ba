//! Converts RESP2 replies to JSON in pieces. The whole text can be six times as long as the replies, so a long one never exists at once.

use std::ops::Range;

use axum::body::Bytes;
use base64::prelude::{BASE64_STANDARD, Engine};
use resp::client::{Frame, Kind};
use resp::{ReplyError, Value};

/// A piece ends once it has this length, and takes at most so much of a string at once. Base64 needs a multiple of 3.
const PIECE_BYTES: usize = 12 << 10;

/// Why replies have no JSON form.
pub(super) enum Unfit {
    Incomplete,
    Invalid(ReplyError),
}

/// The pieces of the text. Each reply becomes `{"result": ...}` or `{"error": ...}`.
#[derive(Clone)]
pub(super) struct Pieces {
    replies: Bytes,
    /// The length of what is converted, or is in `string`.
    at: usize,
    /// They form a list. Otherwise there is one.
    is_list: bool,
    /// All strings are in base64. Otherwise only those that are not UTF-8 are, as `{"base64": ...}`.
    encodes: bool,
    /// For each array that has begun, the number of its elements that have not ended.
    open: Vec<u64>,
    /// The rest of a string that has begun, and its form.
    string: Option<(Range<usize>, Form)>,
    is_done: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Text,
    Base64,
    Object,
}

impl Iterator for Pieces {
    type Item = Result<Vec<u8>, Unfit>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        let rest_bytes =
            self.replies.len() - self.at + self.string.as_ref().map_or(0, |it| it.0.len());
        let mut out = Vec::with_capacity(rest_bytes.min(PIECE_BYTES) + 32);
        Some(self.append(&mut out).map(|()| out))
    }
}

impl Pieces {
    pub(super) fn new(replies: Bytes, is_list: bool, encodes: bool) -> Pieces {
        Pieces {
            replies,
            at: 0,
            is_list,
            encodes,
            open: Vec::new(),
            string: None,
            is_done: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Appends the next piece, if there is one.
    pub(super) fn append(&mut self, out: &mut Vec<u8>) -> Result<(), Unfit> {
        let end = out.len() + PIECE_BYTES;
        while !self.is_done && out.len() < end {
            match self.string.take() {
                Some((rest, form)) => self.continue_string(rest, form, out),
                None => self.begin_value(out).inspect_err(|_| self.is_done = true)?,
            }
        }
        Ok(())
    }

    fn begin_value(&mut self, out: &mut Vec<u8>) -> Result<(), Unfit> {
        if self.at == 0 && self.is_list {
            out.push(b'[');
            if self.replies.is_empty() {
                self.end_reply(out);
                return Ok(());
            }
        }
        let frame = Frame::read(&self.replies[self.at..]).map_err(Unfit::Invalid)?;
        let frame = frame.ok_or(Unfit::Incomplete)?;
        self.at += frame.length;
        let is_error = self.open.is_empty() && frame.first == b'-';
        // Upstash's clients expect this one string unencoded.
        let is_ok = self.open.is_empty() && (frame.first, frame.content) == (b'+', b"OK");
        if self.open.is_empty() {
            out.extend_from_slice(if is_error {
                b"{\"error\":"
            } else {
                b"{\"result\":"
            });
        }
        match frame.kind {
            Kind::Aggregate { .. } if self.open.len() == Value::MAX_DEPTH => {
                return Err(Unfit::Invalid(ReplyError::TooDeep));
            }
            Kind::Aggregate { elements: 0 } => out.extend_from_slice(b"[]"),
            Kind::Aggregate { elements } => {
                out.push(b'[');
                self.open.push(elements);
                return Ok(());
            }
            Kind::Line if frame.first == b':' => out.extend_from_slice(frame.content),
            Kind::Line | Kind::Bulk => {
                let form = match self.encodes && !is_error && !is_ok {
                    true => Form::Base64,
                    false if frame.content.is_ascii() => Form::Text,
                    false if str::from_utf8(frame.content).is_ok() => Form::Text,
                    false => Form::Object,
                };
                out.extend_from_slice(if form == Form::Object {
                    b"{\"base64\":\""
                } else {
                    b"\""
                });
                if form == Form::Text && frame.content.len() <= PIECE_BYTES {
                    escape(frame.content, out);
                    out.push(b'"');
                    self.end_value(out);
                    return Ok(());
                }
                let end = self.at - b"\r\n".len();
                self.string = Some((end - frame.content.len()..end, form));
                return Ok(());
            }
            // RESP2 has no attributes.
            Kind::Null | Kind::Attribute { .. } => out.extend_from_slice(b"null"),
        }
        self.end_value(out);
        Ok(())
    }

    fn continue_string(&mut self, rest: Range<usize>, form: Form, out: &mut Vec<u8>) {
        let mut part = &self.replies[rest.start..rest.end.min(rest.start + PIECE_BYTES)];
        if form == Form::Text {
            // The cut must not be before a continuation byte. A line break follows the last character.
            while self.replies[rest.start + part.len()] & 0xc0 == 0x80 {
                part = &part[..part.len() - 1];
            }
            escape(part, out);
        } else {
            out.extend_from_slice(BASE64_STANDARD.encode(part).as_bytes());
        }
        if part.len() < rest.len() {
            self.string = Some((rest.start + part.len()..rest.end, form));
            return;
        }
        out.extend_from_slice(if form == Form::Object { b"\"}" } else { b"\"" });
        self.end_value(out);
    }

    fn end_value(&mut self, out: &mut Vec<u8>) {
        while self.open.pop_if(|left| *left == 1).is_some() {
            out.push(b']');
        }
        match self.open.last_mut() {
            Some(left) => {
                *left -= 1;
                out.push(b',');
            }
            None => {
                out.push(b'}');
                self.end_reply(out);
            }
        }
    }

    fn end_reply(&mut self, out: &mut Vec<u8>) {
        self.is_done = !self.is_list || self.at == self.replies.len();
        if self.is_list {
            out.push(if self.is_done { b']' } else { b',' });
        }
    }
}

/// Appends valid UTF-8 as the content of a JSON string.
fn escape(text: &[u8], out: &mut Vec<u8>) {
    // Without an early exit, the test becomes vector instructions.
    let is_special = |byte: &u8| (*byte < 0x20) | (*byte == b'"') | (*byte == b'\\');
    if !text.iter().fold(false, |found, it| found | is_special(it)) {
        return out.extend_from_slice(text);
    }
    let (text, quote) = (str::from_utf8(text).expect("it was checked"), out.len());
    serde_json::to_writer(&mut *out, text).expect("a vector takes any text");
    out.pop();
    out.remove(quote);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn convert(replies: &[u8], is_list: bool, encodes: bool) -> Option<serde_json::Value> {
        let pieces = Pieces::new(Bytes::copy_from_slice(replies), is_list, encodes);
        let pieces: Vec<_> = pieces.map(Result::ok).collect::<Option<_>>()?;
        assert!(pieces.iter().all(|it| it.len() < 8 * PIECE_BYTES));
        Some(serde_json::from_slice(&pieces.concat()).unwrap())
    }

    #[test]
    fn each_kind_has_its_form() {
        let replies = b"+OK\r\n-ERR \"no\"\r\n*-1\r\n*4\r\n:-7\r\n*0\r\n$1\r\n\xff\r\n*2\r\n+OK\r\n$0\r\n\r\n";
        let list = |last| json!([{"result": "OK"}, {"error": "ERR \"no\""}, {"result": null}, {"result": last}]);
        let text = json!([-7, [], {"base64": "/w=="}, ["OK", ""]]);
        assert_eq!(convert(replies, true, false), Some(list(text)));
        let encoded = json!([-7, [], "/w==", ["T0s=", ""]]);
        assert_eq!(convert(replies, true, true), Some(list(encoded)));
        assert_eq!(convert(b":1\r\n", false, false), Some(json!({"result": 1})));
        assert_eq!(convert(b"", true, false), Some(json!([])));
    }

    #[test]
    fn a_long_string_is_cut_between_characters() {
        let text = "\0€😀é\"".repeat(PIECE_BYTES);
        let reply = format!("${}\r\n{text}\r\n", text.len());
        let encoded = BASE64_STANDARD.encode(&text);
        assert_eq!(
            convert(reply.as_bytes(), false, false),
            Some(json!({"result": text}))
        );
        assert_eq!(
            convert(reply.as_bytes(), false, true),
            Some(json!({"result": encoded}))
        );
    }

    #[test]
    fn cut_or_deep_replies_are_refused() {
        assert_eq!(convert(b"*2\r\n:1\r\n", false, false), None);
        let nested =
            |levels| Pieces::new(("*1\r\n".repeat(levels) + ":1\r\n").into(), false, false);
        assert!(nested(Value::MAX_DEPTH).all(|it| it.is_ok()));
        assert!(nested(Value::MAX_DEPTH + 1).any(|it| it.is_err()));
    }
}
