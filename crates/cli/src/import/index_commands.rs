//! Applies the commands of an AOF to its search indexes, so that the import creates each once, as it is at the end.
//!
//! Redis logs only commands that have succeeded, and most of them under internal names, such as `FT._CREATEIFNX`.

use rdb::SearchIndexes;

const NOT_DEFINED: &str = "search indexes that an AOF alters, and whose definitions were not read";

/// A change of the definitions. Indexes are named first.
pub(crate) enum Change<'w> {
    Create(&'w [u8], &'w [Vec<u8>]),
    AddFields(&'w [u8], &'w [Vec<u8>]),
    Drop(&'w [u8]),
    SetAlias(&'w [u8], &'w [u8]),
    DeleteAlias(&'w [u8]),
    DropAll,
}

/// The part of a command's name after `FT.` or `_FT.`, in lower case.
pub(crate) fn verb(name: &[u8]) -> Option<Vec<u8>> {
    let name = name.strip_prefix(b"_").unwrap_or(name);
    let (prefix, verb) = name.split_at_checked(3)?;
    (prefix.eq_ignore_ascii_case(b"ft.")).then(|| verb.to_ascii_lowercase())
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

impl<'w> Change<'w> {
    /// `None` for other commands, and for a drop that deletes documents. Redis logs those deletions separately.
    pub(crate) fn of(words: &'w [Vec<u8>]) -> Option<Change<'w>> {
        let (name, args) = words.split_first()?;
        // Redis drops the indexes whichever database is flushed.
        if is(name, "flushall") || is(name, "flushdb") {
            return Some(Change::DropAll);
        }
        Some(match (&verb(name)?[..], args) {
            (b"create" | b"_createifnx", [index, args @ ..]) => Change::Create(index, args),
            (b"alter" | b"_alterifnx", [index, schema, add, fields @ ..])
                if is(schema, "schema") && is(add, "add") =>
            {
                Change::AddFields(index, fields)
            }
            (b"dropindex" | b"_dropindexifx", [index]) => Change::Drop(index),
            (b"dropindex" | b"_dropindexifx" | b"drop" | b"_dropifx", [index, option])
                if is(option, "_forcekeepdocs") || is(option, "keepdocs") =>
            {
                Change::Drop(index)
            }
            (b"aliasadd" | b"_aliasaddifnx" | b"aliasupdate", [alias, index]) => {
                Change::SetAlias(index, alias)
            }
            (b"aliasdel" | b"_aliasdelifx", [alias]) => Change::DeleteAlias(alias),
            _ => return None,
        })
    }

    pub(crate) fn apply(self, all: &mut SearchIndexes) {
        match self {
            Change::Create(name, args) => {
                let entry = all.definitions.indexes.entry(name.into());
                entry.or_insert_with(|| args.into());
            }
            Change::AddFields(name, fields) => {
                let name = resolve(all, name);
                match all.definitions.indexes.get_mut(&name) {
                    Some(args) => args.extend_from_slice(fields),
                    None => _ = all.omitted.entry(name).or_insert(NOT_DEFINED),
                }
            }
            Change::Drop(name) => {
                let name = resolve(all, name);
                all.definitions.indexes.remove(&name);
                all.definitions.aliases.retain(|_, index| *index != name);
                all.omitted.remove(&name);
            }
            Change::SetAlias(name, alias) => {
                all.definitions.aliases.insert(alias.into(), name.into());
            }
            Change::DeleteAlias(alias) => _ = all.definitions.aliases.remove(alias),
            Change::DropAll => *all = SearchIndexes::default(),
        }
    }
}

/// The name of the index that has this name, or else this alias.
fn resolve(all: &SearchIndexes, name: &[u8]) -> Vec<u8> {
    let is_index = all.definitions.indexes.contains_key(name) || all.omitted.contains_key(name);
    let aliased = all.definitions.aliases.get(name).filter(|_| !is_index);
    aliased.map_or(name, Vec::as_slice).into()
}
