//! Server addresses in the forms that redis-cli, valkey-cli and redis-py accept.

use percent_encoding::percent_decode_str;

const DEFAULT_PORT: u16 = 6379;
const FORM: &str = "expected HOST:PORT, redis[s]://[USER:PASSWORD@]HOST[:PORT][/DATABASE] or unix:///PATH, with %2F for a slash \
                    and %2C for a comma in the password";

/// Options of redis-py that tune its own connections or pool.
const IGNORED: &[&str] = &[
    "client_name",
    "decode_responses",
    "encoding",
    "encoding_errors",
    "health_check_interval",
    "lib_name",
    "lib_version",
    "max_connections",
    "protocol",
    "retry_on_error",
    "retry_on_timeout",
    "socket_connect_timeout",
    "socket_keepalive",
    "socket_read_size",
    "socket_timeout",
    "ssl_ciphers",
    "ssl_exclude_verify_flags",
    "ssl_include_verify_flags",
    "ssl_min_version",
    "timeout",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheme {
    Redis,
    Rediss,
    Unix,
}

#[derive(Clone, Default)]
pub(crate) struct Url {
    pub(crate) scheme: Option<Scheme>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// `user` came from `WORD@HOST`, which is a password to redis-cli and a user to redis-py.
    pub(crate) is_user_ambiguous: bool,
    /// `HOST:PORT`, or the path of a socket.
    pub(crate) address: String,
    pub(crate) db: Option<u64>,
    pub(crate) tls: TlsParameters,
}

/// The `ssl_*` parameters.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsParameters {
    pub(crate) ca_file: Option<String>,
    pub(crate) ca_directory: Option<String>,
    /// In PEM.
    pub(crate) ca_data: Option<String>,
    pub(crate) cert: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) is_insecure: bool,
    pub(crate) ignores_name: bool,
}

impl Url {
    /// The error never quotes the text, which may hold a password.
    pub(crate) fn parse(text: &str) -> Result<Url, &'static str> {
        let mut url = Url::default();
        let Some((scheme, rest)) = text.split_once("://") else {
            if text.starts_with('/') || text.starts_with("./") {
                (url.scheme, url.address) = (Some(Scheme::Unix), text.to_owned());
            } else if text.contains(['@', '/']) {
                return Err(FORM);
            } else {
                url.address = address(text, false)?;
            }
            return Ok(url);
        };
        let scheme = Scheme::named(scheme).ok_or(FORM)?;
        url.scheme = Some(scheme);
        let (rest, query) = split_query(rest);
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        (url.user, url.password) = (decoded(user)?, decoded(password)?);
        url.is_user_ambiguous = url.user.is_some() && !login.contains(':');
        if scheme == Scheme::Unix {
            // redis-py ignores the host; `unix://./redis.sock` is a relative path.
            let start = if host == "." || path.is_empty() {
                host
            } else {
                ""
            };
            url.address = decoded(&format!("{start}{path}"))?.ok_or(FORM)?;
        } else {
            url.address = address(&decoded(host)?.unwrap_or_default(), true)?;
            let db = decoded(path.trim_matches('/'))?;
            url.db = db.map(|db| db.parse()).transpose().or(Err(FORM))?;
        }
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            if let Some(value) = decoded(&value.replace('+', " "))? {
                url.set(name, value)?;
            }
        }
        if scheme != Scheme::Rediss && url.tls != TlsParameters::default() {
            return Err("ssl_* parameters need rediss://");
        }
        Ok(url)
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), &'static str> {
        let is = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(&value));
        match name {
            "db" => self.db = Some(value.parse().or(Err("db must be a number"))?),
            "username" => self.user = self.user.take().or(Some(value)),
            "password" => self.password = self.password.take().or(Some(value)),
            "ssl_ca_certs" => self.tls.ca_file = Some(value),
            "ssl_ca_path" => self.tls.ca_directory = Some(value),
            "ssl_ca_data" => self.tls.ca_data = Some(value),
            "ssl_certfile" => self.tls.cert = Some(value),
            "ssl_keyfile" => self.tls.key = Some(value),
            "ssl_check_hostname" => self.tls.ignores_name = is(&["0", "f", "false", "n", "no"]),
            "ssl_cert_reqs" if is(&["none", "cert_none"]) => self.tls.is_insecure = true,
            "ssl_cert_reqs" if is(&["optional", "required", "cert_optional", "cert_required"]) => {}
            "ssl_cert_reqs" => return Err("ssl_cert_reqs must be none, optional or required"),
            "ssl_password" => {
                return Err(
                    "encrypted keys (ssl_password) are not supported: decrypt it with `openssl pkey`",
                );
            }
            _ if IGNORED.contains(&name) => {}
            _ => {
                return Err(
                    "unknown URL parameter; the main ones are db, username, password, ssl_ca_certs, ssl_certfile, \
                             ssl_keyfile, ssl_cert_reqs and ssl_check_hostname",
                );
            }
        }
        Ok(())
    }

    /// Without the port and the brackets.
    pub(crate) fn host(&self) -> &str {
        let (host, _) = self.address.rsplit_once(':').unwrap_or_default();
        host.trim_matches(['[', ']'])
    }
}

impl Scheme {
    pub(crate) fn named(name: &str) -> Option<Scheme> {
        match &*name.to_ascii_lowercase() {
            "redis" | "valkey" => Some(Scheme::Redis),
            "rediss" | "valkeys" => Some(Scheme::Rediss),
            "unix" | "redis+unix" | "redis+socket" => Some(Scheme::Unix),
            _ => None,
        }
    }
}

/// The query starts at the first `?` before a `name=`; others may be part of a password.
fn split_query(text: &str) -> (&str, &str) {
    let starts_query = |rest: &str| {
        let after_name =
            rest.trim_start_matches(|letter: char| letter.is_ascii_lowercase() || letter == '_');
        rest.is_empty() || after_name.len() < rest.len() && after_name.starts_with('=')
    };
    let mut marks = text
        .match_indices('?')
        .map(|(at, _)| (&text[..at], &text[at + 1..]));
    marks
        .find(|(_, rest)| starts_query(rest))
        .unwrap_or((text, ""))
}

/// `HOST:PORT`. In a URL, both have defaults.
fn address(text: &str, has_defaults: bool) -> Result<String, &'static str> {
    // An IPv6 address has colons within its brackets.
    let split = text
        .rsplit_once(':')
        .filter(|(_, port)| !port.contains(']'));
    let (host, port) = match split.unwrap_or((text, "")) {
        (host, "") if has_defaults => (host, DEFAULT_PORT),
        (host, port) => (host, port.parse().or(Err(FORM))?),
    };
    match host {
        "" if has_defaults => Ok(format!("127.0.0.1:{port}")),
        _ if host.is_empty() || host.contains(['?', '/', '@']) => Err(FORM),
        _ => Ok(format!("{host}:{port}")),
    }
}

/// Decodes `%41` as `A`; any other `%` stands for itself. `None` if the text is empty.
fn decoded(text: &str) -> Result<Option<String>, &'static str> {
    let text = percent_decode_str(text)
        .decode_utf8()
        .or(Err("a percent-encoded part is not UTF-8"))?;
    Ok(Some(text.into_owned()).filter(|text| !text.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_taken_apart() {
        for (text, expected) in [
            ("host:1", (None, None, "host:1", None)),
            ("::1:7", (None, None, "::1:7", None)),
            ("redis://host", (None, None, "host:6379", None)),
            ("REDIS://host:/", (None, None, "host:6379", None)),
            ("redis://", (None, None, "127.0.0.1:6379", None)),
            ("valkey://:7/1/", (None, None, "127.0.0.1:7", Some(1))),
            ("redis://[::1]/3", (None, None, "[::1]:6379", Some(3))),
            ("rediss://[::1]:7", (None, None, "[::1]:7", None)),
            (
                "redis://:a%3ab%zz@host:1/2",
                (None, Some("a:b%zz"), "host:1", Some(2)),
            ),
            (
                "rediss://me:p@s?@host",
                (Some("me"), Some("p@s?"), "host:6379", None),
            ),
            (
                "redis://host/1?db=2&username=me&password=a@/+b&protocol=3",
                (Some("me"), Some("a@/ b"), "host:6379", Some(2)),
            ),
            (
                "unix://:pw@/run/a%20b.sock?db=4",
                (None, Some("pw"), "/run/a b.sock", Some(4)),
            ),
            ("/run/redis.sock", (None, None, "/run/redis.sock", None)),
        ] {
            let url = Url::parse(text).unwrap();
            let parts = (
                url.user.as_deref(),
                url.password.as_deref(),
                &*url.address,
                url.db,
            );
            assert_eq!(parts, expected, "{text}");
            assert_eq!(
                url.scheme == Some(Scheme::Rediss),
                text.starts_with("rediss")
            );
            assert!(!url.is_user_ambiguous);
        }
        assert!(Url::parse("redis://word@host").unwrap().is_user_ambiguous);
        let tls = Url::parse("valkeys://h?ssl_cert_reqs=none&ssl_check_hostname=False")
            .unwrap()
            .tls;
        assert!(tls.is_insecure && tls.ignores_name);
        for rest in [
            "host/x",
            "me:pass",
            "host?a=b",
            "host?db=x",
            "host?ssl_ca_certs=ca.pem",
        ] {
            assert!(Url::parse(&format!("redis://{rest}")).is_err(), "{rest}");
        }
        for text in [
            "127.0.0.1",
            "http://host:1",
            "word@host:1",
            "host:70000",
            "unix://",
        ] {
            assert_eq!(Url::parse(text).err(), Some(FORM), "{text}");
        }
    }
}
