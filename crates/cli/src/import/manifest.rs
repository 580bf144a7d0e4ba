//! The manifest of a multi-part AOF: lines of `file NAME seq NUMBER type b|i|h`, for base, incremental and obsolete files.

use anyhow::{Context, Result, bail, ensure};
use resp::split_inline;

/// A longer file is not a manifest.
pub(crate) const BYTES_MAX: u64 = 1 << 20;

/// The names of the files to load, in order.
///
/// # Errors
/// A line is malformed or names a file outside the directory, or no file is listed.
pub(crate) fn parse(text: &[u8]) -> Result<Vec<String>> {
    let (mut base, mut names) = (None, Vec::new());
    for (number, line) in (1..).zip(text.split_inclusive(|&byte| byte == b'\n')) {
        if line.starts_with(b"#") || line.trim_ascii().is_empty() {
            continue;
        }
        let mut add = || {
            ensure!(line.ends_with(b"\n"), "the line is truncated");
            let (_, words) = split_inline(line)?;
            let field = |name: &str| {
                let mut pairs = words.as_chunks::<2>().0.iter();
                let pair = pairs.find(|[key, _]| key.eq_ignore_ascii_case(name.as_bytes()));
                let [_, value] = pair.with_context(|| format!("`{name}` is missing"))?;
                String::from_utf8(value.clone()).context("the line is not UTF-8")
            };
            let name = field("file")?;
            ensure!(!name.is_empty() && !name.contains('/'), "invalid file name");
            match &*field("type")? {
                "h" => {}
                _ if names.contains(&name) || base.as_ref() == Some(&name) => {
                    bail!("the file is listed twice");
                }
                "b" => ensure!(base.replace(name).is_none(), "a second base file"),
                "i" => names.push(name),
                _ => bail!("unknown file type"),
            }
            Ok(())
        };
        add().with_context(|| format!("line {number}"))?;
    }
    let names: Vec<String> = base.into_iter().chain(names).collect();
    ensure!(!names.is_empty(), "it lists no files");
    Ok(names)
}
