//! Server addresses: `HOST:PORT`, or a `redis://` or `rediss://` URL.

const DEFAULT_PORT: u16 = 6379;
const FORM: &str = "expected HOST:PORT or redis[s]://[USER:PASSWORD@]HOST[:PORT][/DATABASE], with %2F for a slash and %2C for a \
                    comma in the password";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheme {
    Redis,
    Rediss,
}

#[derive(Clone)]
pub(crate) struct Url {
    pub(crate) scheme: Option<Scheme>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// `HOST:PORT`.
    pub(crate) address: String,
    pub(crate) db: Option<u64>,
}

impl Url {
    /// The error never quotes the text, which may hold a password.
    pub(crate) fn parse(text: &str) -> Result<Url, &'static str> {
        let (scheme, rest) = match text.split_once("://") {
            Some(("redis", rest)) => (Some(Scheme::Redis), rest),
            Some(("rediss", rest)) => (Some(Scheme::Rediss), rest),
            None if !text.contains(['@', '/']) => (None, text),
            _ => return Err(FORM),
        };
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, host) = host.rsplit_once('@').unwrap_or(("", host));
        if host.contains('?') || path.contains('?') {
            return Err("URL parameters (?...) are not supported; see --help for the TLS options");
        }
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        // An IPv6 address has colons within its brackets.
        let (name, port) = match host
            .rsplit_once(':')
            .filter(|(_, port)| !port.contains(']'))
        {
            Some((name, port)) => (name, port.parse().or(Err(FORM))?),
            None if scheme.is_some() => (host, DEFAULT_PORT),
            None => return Err(FORM),
        };
        if name.is_empty() {
            return Err(FORM);
        }
        let word = |text: &str| {
            let word = unescaped(text).ok_or("a % is not followed by two hexadecimal digits");
            word.map(|word| Some(word).filter(|word| !word.is_empty()))
        };
        Ok(Url {
            scheme,
            user: word(user)?,
            password: word(password)?,
            address: format!("{name}:{port}"),
            db: (!path.is_empty())
                .then(|| path.parse())
                .transpose()
                .or(Err(FORM))?,
        })
    }

    /// Without the port and the brackets.
    pub(crate) fn host(&self) -> &str {
        let (host, _) = self.address.rsplit_once(':').unwrap_or_default();
        host.trim_matches(['[', ']'])
    }
}

/// Decodes `%41` as `A`.
fn unescaped(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_taken_apart() {
        for (text, expected) in [
            ("host:1", (None, None, "host:1", None)),
            ("redis://host", (None, None, "host:6379", None)),
            ("redis://host:1/", (None, None, "host:1", None)),
            ("redis://[::1]/3", (None, None, "[::1]:6379", Some(3))),
            ("rediss://[::1]:7", (None, None, "[::1]:7", None)),
            (
                "redis://:a%3ab@host:1/2",
                (None, Some("a:b"), "host:1", Some(2)),
            ),
            (
                "rediss://me:p@s?@host",
                (Some("me"), Some("p@s?"), "host:6379", None),
            ),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!(
                (
                    url.user.as_deref(),
                    url.password.as_deref(),
                    &*url.address,
                    url.db
                ),
                expected,
                "{text}"
            );
            assert_eq!(
                url.scheme == Some(Scheme::Rediss),
                text.starts_with("rediss")
            );
            assert!(["host", "::1"].contains(&url.host()));
        }
        for rest in [
            "",
            "a@",
            "host/x",
            ":%zz@host",
            ":%4@host",
            "me:pass",
            "host?a=b",
        ] {
            assert!(Url::parse(&format!("redis://{rest}")).is_err(), "{rest}");
        }
        for text in ["127.0.0.1", "http://host:1", "word@host:1", "host:70000"] {
            assert_eq!(Url::parse(text).err(), Some(FORM), "{text}");
        }
    }
}
