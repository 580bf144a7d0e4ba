//! Calls without the secrets in them, for SLOWLOG, MONITOR and the log.

pub(crate) const REDACTED: &[u8] = b"(redacted)";

/// The parameters whose values Redis 8.8 or Valkey 9.1 hide. Piccolo refuses most of them, but a refused call is shown too.
const SECRET_PARAMETERS: [&str; 7] = [
    "requirepass",
    "masterauth",
    "masteruser",
    "primaryauth",
    "primaryuser",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

/// The arguments, with each possible secret replaced by [`REDACTED`].
pub(crate) fn redacted<'a>(args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
    let is = |place: usize, word: &str| {
        args.get(place)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    // All arguments from this position on are secret.
    let from = match () {
        () if is(0, "auth") => 1,
        () if is(0, "acl") && (is(1, "setuser") || is(1, "getuser") || is(1, "deluser")) => 2,
        () => usize::MAX,
    };
    let sets = is(0, "config") && is(1, "set");
    let hello = is(0, "hello");
    let migrate = is(0, "migrate");
    args.iter().enumerate().map(move |(place, arg)| {
        let before = |distance: usize, word: &str| {
            place
                .checked_sub(distance)
                .is_some_and(|place| is(place, word))
        };
        let secret = place >= from
            // Look for a secret parameter's name at every position, not only every second one: if a value is missing, the later names and
            // values have swapped places.
            || sets && SECRET_PARAMETERS.iter().any(|name| before(1, name))
            || hello && (before(1, "auth") || before(2, "auth"))
            || migrate && (before(1, "auth") || before(1, "auth2") || before(2, "auth2"));
        if secret { REDACTED } else { arg }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_is_shown() {
        for (call, shown) in [
            ("auth x", "auth (redacted)"),
            ("AUTH me x", "AUTH (redacted) (redacted)"),
            (
                "hello 2 auth me x setname a",
                "hello 2 auth (redacted) (redacted) setname a",
            ),
            (
                "acl setuser me >x +get",
                "acl setuser (redacted) (redacted) (redacted)",
            ),
            ("acl getuser me", "acl getuser (redacted)"),
            ("acl deluser me you", "acl deluser (redacted) (redacted)"),
            (
                "config set primaryauth x TLS-KEY-FILE-PASS y",
                "config set primaryauth (redacted) TLS-KEY-FILE-PASS (redacted)",
            ),
            (
                "config set save requirepass x",
                "config set save requirepass (redacted)",
            ),
            (
                "config set requirepass x save 1",
                "config set requirepass (redacted) save 1",
            ),
            (
                "config set save 1 requirepass x",
                "config set save 1 requirepass (redacted)",
            ),
            ("config get requirepass", "config get requirepass"),
            (
                "migrate h 1 key 9 5 AUTH2 me x",
                "migrate h 1 key 9 5 AUTH2 (redacted) (redacted)",
            ),
            ("set auth x", "set auth x"),
        ] {
            let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            let words: Vec<&[u8]> = redacted(&args).collect();
            assert_eq!(words.join(&b' '), shown.as_bytes(), "{call}");
        }
    }
}
