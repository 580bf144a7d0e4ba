//! `--rescue`: copies the files of all running nodes of a cluster, and reads them like the directories of stopped ones.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Component, Path};

use anyhow::{Context, Result, bail, ensure};
use resp::Value;

use super::directories::{self, Transcode};
use super::files::Files;
use crate::control::{Control, Target};

const CHUNK_BYTES: u64 = 4 << 20;
/// How often a node's files are copied before they count as changing too fast.
const ATTEMPTS: u32 = 3;

/// `None` if the source is too old to send its files.
pub(super) fn read(seed: &Target, transcode: Transcode<'_>) -> Result<Option<Files>> {
    let mut control = Control::connect(seed)?;
    if let Value::Error(text) = control.exchange(&[b"PICCOLO", b"FILE"])?
        && text.starts_with("ERR unknown")
    {
        return Ok(None);
    }
    let Value::Bulk(json) = control.call(&[b"PICCOLO", b"STATUS"])? else {
        bail!("the reply from {seed} to PICCOLO STATUS is not a string");
    };
    let status: status::Status = serde_json::from_slice(&json).context("the status is not JSON")?;
    // With all quorums, the operator wants what this node has and the others may not, as of a standby.
    let is_here = |shard: &status::Shard| {
        (shard.voters.iter().chain(&shard.learners)).any(|it| it.node == status.node)
    };
    let is_alone = status.cluster.state != "no_quorum" && status.shards.iter().all(is_here);
    let root = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir();
    let root = root.context("cannot create a temporary directory (see TMPDIR)")?;
    let (mut paths, mut names, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
    for (at, node) in status.nodes.iter().enumerate() {
        let (path, name) = (root.path().join(at.to_string()), node.name.clone());
        if node.id == status.node {
            copy(seed, &path).with_context(|| format!("cannot copy the files of {name}"))?;
        } else if is_alone || node.alive != Some(true) {
            continue;
        } else if let Err(error) =
            (seed.at(node.redis.as_deref().unwrap_or_default())).and_then(|it| copy(&it, &path))
        {
            eprintln!("warning: cannot copy the files of {name}: {error:#}");
            gaps.push(("any newer writes on nodes that could not be read", name));
            continue;
        }
        paths.push(path);
        names.push(name);
    }
    let mut files = directories::replay(&paths, &names, &BTreeMap::new(), transcode)?;
    files.name = seed.to_string();
    files.gaps.append(&mut gaps);
    Ok(Some(files))
}

fn copy(node: &Target, path: &Path) -> Result<()> {
    let mut control = Control::connect(node)?;
    // The complete copies, each with the temporary space that it takes.
    let mut copies = BTreeMap::new();
    // These never change, and may take long to copy.
    let holds_values = |file: &(String, u64)| file.0.starts_with("values/");
    for _ in 0..ATTEMPTS {
        let mut fetch = |control: &mut Control, file: &(String, u64)| {
            if !copies.contains_key(file) {
                copies.insert(file.clone(), copy_file(control, file, path)?);
            }
            Ok(())
        };
        let mut values = list(&mut control)?.into_iter().filter(holds_values);
        // One may be deleted by now. Any other error recurs below.
        values.try_for_each(|it| fetch(&mut control, &it)).ok();
        let listed = list(&mut control)?;
        let copied = listed.iter().try_for_each(|it| fetch(&mut control, it));
        // A segment of the log is renamed before it is used again.
        let now = list(&mut control)?;
        if listed.iter().all(|it| now.contains(it)) {
            return copied;
        }
        let is_stale = |it: &(String, u64)| !(holds_values(it) && now.contains(it));
        for file in listed.iter().chain(copies.keys()).filter(|it| is_stale(it)) {
            if path.join(&file.0).exists() {
                fs::remove_file(path.join(&file.0))?;
            }
        }
        let stale = copies.extract_if(.., |it, _| is_stale(it));
        platform::temporary::release(stale.map(|it| it.1).sum());
    }
    bail!("they keep changing; stop the applications, and try again")
}

fn list(control: &mut Control) -> Result<Vec<(String, u64)>> {
    let Value::Array(fields) = control.call(&[b"PICCOLO", b"FILE"])? else {
        bail!("the list of files is not an array");
    };
    let file = |pair: &[Value]| match pair {
        [Value::Bulk(name), Value::Integer(length)] => {
            let name = String::from_utf8(name.clone()).ok()?;
            let is_inside = |it| matches!(it, Component::Normal(_));
            let is_valid = Path::new(&name).components().all(is_inside);
            is_valid.then_some((name, u64::try_from(*length).ok()?))
        }
        _ => None,
    };
    let files: Option<_> = fields.chunks(2).map(file).collect();
    files.context("the list of files is malformed")
}

/// Returns the temporary space that it has reserved.
fn copy_file(control: &mut Control, (name, length): &(String, u64), root: &Path) -> Result<u64> {
    let (path, mut reserved) = (root.join(name), 0);
    let failed = || format!("cannot write {} (see TMPDIR)", path.display());
    fs::create_dir_all(path.parent().unwrap_or(root)).with_context(failed)?;
    let file = File::create(&path).with_context(failed)?;
    file.set_len(*length).with_context(failed)?;
    // Backwards, so that the copy of a growing log has no hole.
    for offset in (0..length.div_ceil(CHUNK_BYTES))
        .rev()
        .map(|it| it * CHUNK_BYTES)
    {
        let wanted = CHUNK_BYTES.min(length - offset);
        let range = [offset, wanted].map(|it| it.to_string());
        let words = ["PICCOLO", "FILE", name, &range[0], &range[1]].map(str::as_bytes);
        let Value::Bulk(bytes) = control.call(&words)? else {
            bail!("a part of {name} is not a string");
        };
        ensure!(
            bytes.len() as u64 == wanted,
            "{name} has changed its length"
        );
        if bytes.iter().any(|byte| *byte != 0) {
            platform::temporary::reserve(wanted)?;
            reserved += wanted;
            file.write_all_at(&bytes, offset).with_context(failed)?;
        }
    }
    Ok(reserved)
}
