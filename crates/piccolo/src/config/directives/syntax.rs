//! The syntax of a `redis.conf` and of the command line of `redis-server`. Errors never quote a value, which may be a secret.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

/// A link to the binary may have one of these names, and a container's command may begin with one.
const PROGRAMS: [&str; 2] = ["redis-server", "valkey-server"];
const NOT_UTF8: &str = "invalid UTF-8";

/// A line of the file, or an option with the words after it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Directive {
    /// In lower case.
    pub(crate) name: String,
    pub(crate) values: Vec<String>,
}

/// The part of a command line that is meant for `redis-server`.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct RedisArguments {
    /// Whether the program was called by one of [`PROGRAMS`].
    pub(crate) has_redis_name: bool,
    /// `-` is standard input.
    pub(crate) file: Option<PathBuf>,
    pub(crate) options: Vec<Directive>,
}

impl Directive {
    /// Parses one line. `None` for a comment or a blank line.
    pub(crate) fn parse(line: &[u8]) -> Result<Option<Directive>, &'static str> {
        let line = line.trim_ascii();
        if line.starts_with(b"#") {
            return Ok(None);
        }
        if line.contains(&b'\n') || line.contains(&0) {
            return Err("a line break or a null byte within a directive");
        }
        let (_, words) =
            resp::split_inline(&[line, b"\n"].concat()).map_err(|_| "unbalanced quotes")?;
        let words: Result<Vec<String>, _> = words.into_iter().map(String::from_utf8).collect();
        let mut words = words.map_err(|_| NOT_UTF8)?.into_iter();
        Ok(words.next().map(|name| Directive {
            name: name.to_ascii_lowercase(),
            values: words.collect(),
        }))
    }
}

impl RedisArguments {
    /// Removes them from `words`, which begin with the program. `own_option` returns the number of values of one of
    /// Piccolo's long options. A subcommand other than `start` keeps all its words.
    ///
    /// # Errors
    /// An option is malformed.
    pub(crate) fn take(
        words: &mut Vec<OsString>,
        own_option: impl Fn(&str) -> Option<usize>,
    ) -> Result<Option<RedisArguments>, String> {
        let mut found = RedisArguments::default();
        let mut rest = std::mem::take(words).into_iter().peekable();
        words.extend(rest.next());
        found.has_redis_name =
            rest.next_if(|it| is_program(it)).is_some() || words.iter().any(|it| is_program(it));
        words.extend(rest.next_if(|it| it == "start"));
        while let Some(word) = rest.next() {
            let text = word.to_string_lossy().into_owned();
            let Some(option) = text.strip_prefix("--").filter(|it| !it.is_empty()) else {
                let is_file = found.has_redis_name || text.contains(['.', '/']);
                if found.file.is_none() && (text == "-" || is_file && !text.starts_with('-')) {
                    found.file = Some(word.into());
                    continue;
                }
                words.push(word);
                break;
            };
            let (name, joined) = option.split_at(option.find(['=', ' ']).unwrap_or(option.len()));
            if let Some(count) = own_option(name) {
                words.push(word);
                words.extend(
                    rest.by_ref()
                        .take(if joined.is_empty() { count } else { 0 }),
                );
                continue;
            }
            let problem = |why: &str| format!("--{}: {why}", stem(name));
            word.to_str().ok_or_else(|| problem(NOT_UTF8))?;
            let mut values = match joined.strip_prefix('=') {
                Some(value) => vec![value.to_owned()],
                None => (Directive::parse(option.as_bytes()).map_err(problem)?)
                    .map_or(Vec::new(), |it| it.values),
            };
            // Only a password may begin with two dashes.
            let is_password = ["requirepass", "masterauth"].contains(&name);
            while let Some(value) = rest.next_if(|it| {
                is_password && values.is_empty() || !it.as_encoded_bytes().starts_with(b"--")
            }) {
                values.push(value.into_string().map_err(|_| problem(NOT_UTF8))?);
            }
            let name = name.to_ascii_lowercase();
            found.options.push(Directive { name, values });
        }
        words.extend(rest);
        Ok(Some(found).filter(|it| *it != RedisArguments::default()))
    }
}

/// The part of a name that a message may show. After a wrong separator, as in `name=value`, a secret may follow.
pub(crate) fn stem(name: &str) -> &str {
    let end = name.find(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
    &name[..end.unwrap_or(name.len())]
}

fn is_program(word: &OsStr) -> bool {
    let name = Path::new(word).file_name().unwrap_or_default();
    PROGRAMS.iter().any(|it| name == *it)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(directive: &Directive) -> String {
        format!("{}({})", directive.name, directive.values.join("|"))
    }

    #[test]
    fn lines_are_split_as_redis_does() {
        for (line, expected) in [
            (&b" # caf\xe9 \"\r"[..], Ok(None)),
            (b"\r", Ok(None)),
            (b"\tSAVE  60\t1\r", Ok(Some("save(60|1)"))),
            (br#"requirepass "a \"#, Err("unbalanced quotes")),
            (
                br#"requirepass "a #\x41\"""#,
                Ok(Some("requirepass(a #A\")")),
            ),
            (b"dir \xff", Err(NOT_UTF8)),
        ] {
            let parsed = Directive::parse(line).map(|it| it.as_ref().map(shown));
            assert_eq!(parsed, expected.map(|it| it.map(str::to_owned)));
        }
    }

    #[test]
    fn a_command_line_is_divided_between_piccolo_and_redis() {
        for (line, own, expected) in [
            ("p,--set,a.b=1,--check", "p,--set,a.b=1,--check", None),
            (
                "p,import,dump.rdb,--port,1",
                "p,import,dump.rdb,--port,1",
                None,
            ),
            ("/bin/redis-server", "/bin/redis-server", Some("")),
            ("p,redis-server,conf", "p", Some("conf")),
            ("p,start,--check,r.conf", "p,start,--check", Some("r.conf")),
            (
                "p,-,--Port=1,--set=a=1,--save,--bind,*,-::*",
                "p,--set=a=1",
                Some("- port(1) save() bind(*|-::*)"),
            ),
            ("p,--save 60 1,--dir,a b", "p", Some("save(60|1) dir(a b)")),
            (
                "p,--requirepass,--a=b,--check",
                "p,--check",
                Some("requirepass(--a=b)"),
            ),
        ] {
            let mut words = line.split(',').map(OsString::from).collect();
            let own_option = |name: &str| ["check", "set"].iter().position(|it| *it == name);
            let found = RedisArguments::take(&mut words, own_option)
                .unwrap()
                .map(|it| {
                    let file = it.file.iter().map(|it| it.display().to_string());
                    Vec::from_iter(file.chain(it.options.iter().map(shown))).join(" ")
                });
            assert_eq!(words.join(OsStr::new(",")), own, "{line}");
            assert_eq!(found.as_deref(), expected, "{line}");
        }
    }
}
