//! Turns a reply of `FT.INFO` back into the arguments of `FT.CREATE`.
//!
//! Equal descriptions give equal arguments. An unknown attribute is passed on, so that the target refuses the index
//! instead of creating another one.

use resp::Value;

/// The options of a field that have no value, in the order that `FT.CREATE` accepts.
const FLAGS: [&str; 8] = [
    "NOSTEM",
    "CASESENSITIVE",
    "WITHSUFFIXTRIE",
    "INDEXEMPTY",
    "INDEXMISSING",
    "SORTABLE",
    "UNF",
    "NOINDEX",
];

type Words = Vec<Vec<u8>>;

/// The bytes of a string or integer.
pub(super) fn word(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Bulk(bytes) => Some(bytes.clone()),
        Value::Simple(text) => Some(text.clone().into()),
        Value::Integer(number) => Some(number.to_string().into()),
        _ => None,
    }
}

fn items(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(items) => Some(items),
        _ => None,
    }
}

/// The elements of an array of strings.
pub(super) fn words(value: &Value) -> Option<Words> {
    items(value)?.iter().map(word).collect()
}

/// The value of that name in an array of names and values.
pub(super) fn entry<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let (pairs, _) = items(map)?.as_chunks();
    let is_named = |key| word(key).is_some_and(|it| it == name.as_bytes());
    pairs
        .iter()
        .find(|[key, _]| is_named(key))
        .map(|[_, it]| it)
}

/// The arguments after the name of the index; `None` if the reply has another shape.
pub(super) fn arguments(info: &Value) -> Option<Words> {
    let mut args = Vec::new();
    let (definition, _) = items(entry(info, "index_definition")?)?.as_chunks();
    for [name, value] in definition {
        let name = word(name)?;
        let option = match &name[..] {
            b"prefixes" => {
                push_counted(&mut args, b"PREFIX", words(value)?);
                continue;
            }
            b"indexes_all" => {
                if word(value)? == b"true" {
                    args.extend([b"INDEXALL".into(), b"ENABLE".into()]);
                }
                continue;
            }
            b"key_type" => b"ON".into(),
            name => (name.strip_prefix(b"default_").unwrap_or(name)).to_ascii_uppercase(),
        };
        args.extend([option, word(value)?]);
    }
    args.extend(words(entry(info, "index_options")?)?);
    if let Some(list) = entry(info, "stopwords_list") {
        let mut list = words(list)?;
        list.sort_unstable();
        push_counted(&mut args, b"STOPWORDS", list);
    }
    args.push(b"SCHEMA".into());
    for attribute in items(entry(info, "attributes")?)? {
        push_field(&mut args, &words(attribute)?)?;
    }
    Some(args)
}

fn push_counted(args: &mut Words, option: &[u8], list: Words) {
    args.extend([option.into(), list.len().to_string().into()]);
    args.extend(list);
}

fn push_field(args: &mut Words, attribute: &[Vec<u8>]) -> Option<()> {
    let ([_, identifier, _, name, _, kind], rest) = attribute.split_first_chunk()?;
    args.extend([identifier.clone(), b"AS".into(), name.clone(), kind.clone()]);
    let (mut rest, mut options) = (rest.iter(), Vec::new());
    let (mut algorithm, mut flags) = (None, [false; FLAGS.len()]);
    while let Some(option) = rest.next() {
        if let Some(at) = FLAGS.iter().position(|it| it.as_bytes() == option) {
            flags[at] = true;
            continue;
        }
        let value = rest.next()?.clone();
        match &option[..] {
            b"algorithm" => algorithm = Some(value),
            b"SEPARATOR" if value.is_empty() => {}
            b"data_type" => options.extend([b"TYPE".into(), value]),
            _ => options.extend([option.to_ascii_uppercase(), value]),
        }
    }
    match algorithm {
        Some(algorithm) => push_counted(args, &algorithm, options),
        None => args.extend(options),
    }
    let flags = FLAGS.into_iter().zip(flags).filter(|it| it.1);
    args.extend(flags.map(|it| it.0.into()));
    Some(())
}
