//! Hides the secrets of the command line from `ps`.

use std::ffi::OsString;
use std::ops::Range;

use crate::config::is_secret;

/// One byte fits in the place of any secret, and does not show its length.
const MASK: &[u8] = b"*";

/// What the words after an option are.
#[derive(Clone, Copy, PartialEq)]
enum Value {
    Plain,
    Secret,
    /// `KEY=VALUE`.
    Setting,
    /// The rules of an ACL user, up to the next option.
    Rules,
}

/// To be called before the first thread starts. `has_directives` tells whether options are those of `redis-server`.
pub(crate) fn hide_secrets(words: &[OsString], has_directives: bool) {
    let words = Vec::from_iter(words.iter().map(|it| it.as_encoded_bytes()));
    let masked = masked(&words, has_directives);
    if masked != words {
        platform::replace_command_line(&masked);
    }
}

fn masked(words: &[&[u8]], has_directives: bool) -> Vec<Vec<u8>> {
    let mut expected = Value::Plain;
    let masked = words.iter().map(|word| {
        // A password may look like an option.
        let option = option_of(word, has_directives).filter(|_| expected != Value::Secret);
        let (kind, start) = option.unwrap_or((expected, 0));
        let is_open = kind == Value::Rules || option.is_some() && start > word.len();
        expected = if is_open { kind } else { Value::Plain };
        let (name, value) = word.split_at(start.min(word.len()));
        let secret = match (kind, find(value, b"=")) {
            (Value::Secret | Value::Rules, _) => 0..value.len(),
            (Value::Setting, Some(at))
                if is_secret(String::from_utf8_lossy(&value[..at]).trim()) =>
            {
                at + 1..value.len()
            }
            _ => credentials_in(value),
        };
        match secret.is_empty() {
            true => word.to_vec(),
            false => [name, &value[..secret.start], MASK, &value[secret.end..]].concat(),
        }
    });
    masked.collect()
}

/// The kind of an option's value, and where that starts in the word; beyond its end if the value is the next word.
fn option_of(word: &[u8], has_directives: bool) -> Option<(Value, usize)> {
    let Some(rest) = word.strip_prefix(b"--") else {
        let start = if word.len() > 2 { 2 } else { 3 };
        return word.starts_with(b"-a").then_some((Value::Secret, start));
    };
    let option = rest.split(|byte| b"= \t".contains(byte)).next()?;
    let kind = match &*String::from_utf8_lossy(option).to_ascii_lowercase() {
        "set" => Value::Setting,
        "user" if has_directives => Value::Rules,
        name if name.contains("pass") || name.ends_with("auth") => Value::Secret,
        _ => Value::Plain,
    };
    Some((kind, option.len() + 3))
}

/// From the first to the last credential in a URL or a list of them. `WORD@HOST` may be a password too.
fn credentials_in(text: &[u8]) -> Range<usize> {
    const PARAMETER: &[u8] = b"password=";
    let Some(start) = find(text, b"://").map(|at| at + 3) else {
        return 0..0;
    };
    let login_end = text.iter().rposition(|byte| *byte == b'@');
    match (login_end, find(text, PARAMETER)) {
        (Some(_), Some(_)) => start..text.len(),
        (Some(end), None) => start..end,
        (None, Some(at)) => at + PARAMETER.len()..text.len(),
        (None, None) => 0..0,
    }
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|it| it == part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_other_words_stay() {
        for (line, expected) in [
            ("--requirepass|--s3|--port|1", "--requirepass|*|--port|1"),
            (
                "--RequirePass=s3|--masterauth s3|--dir|a",
                "--RequirePass=*|--masterauth *|--dir|a",
            ),
            (
                "--requirepass||--tls-client-key-file-pass|s3",
                "--requirepass||--tls-client-key-file-pass|*",
            ),
            ("--user|default|#s3|--port|1", "--user|*|*|--port|1"),
            (
                "--set|redis.password=s3=|--set=discovery.other_secret=s3",
                "--set|redis.password=*|--set=discovery.other_secret=*",
            ),
            (
                "--set|redis.password_file=a|--set|node.name=a",
                "--set|redis.password_file=a|--set|node.name=a",
            ),
            (
                "import|-a|s3|f|-as3|--pass|s3|--insecure|--password|s3",
                "import|-a|*|f|-a*|--pass|*|--insecure|--password|*",
            ),
            (
                "redis://u:s@3@h:1/0|-uredis://s3@h|redis://h",
                "redis://*@h:1/0|-uredis://*@h|redis://h",
            ),
            (
                "--address=redis://:s3@a,redis://:s3@b",
                "--address=redis://*@b",
            ),
            (
                "unix:///s?db=1&password=s3|redis://h?password=s@3",
                "unix:///s?db=1&password=*|redis://*",
            ),
        ] {
            let words = Vec::from_iter(line.split('|').map(str::as_bytes));
            assert_eq!(
                masked(&words, true).join(&b'|'),
                expected.as_bytes(),
                "{line}"
            );
        }
    }
}
