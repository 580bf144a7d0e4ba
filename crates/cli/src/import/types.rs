//! Which of [`values::TYPES`] the target can store. An earlier release, or a cluster in an earlier format, lacks them.

use std::sync::atomic::AtomicBool;

use anyhow::{Result, anyhow};
use base::Format;
use rdb::{Foreign, TypeTag};
use resp::Value;
use resp::client::request;

use crate::link::{Link, Patience, may_pass};

/// Whether this version has the type.
pub(super) fn is_known(tag: TypeTag) -> bool {
    values::by_tag(tag).is_some()
}

/// Asks the target once, at the first value that needs it.
pub(super) struct TargetTypes<'s> {
    stop: &'s AtomicBool,
    format: Option<Format>,
}

impl<'s> TargetTypes<'s> {
    pub(super) fn new(stop: &'s AtomicBool) -> TargetTypes<'s> {
        TargetTypes { stop, format: None }
    }

    /// Why the target cannot store a value with this tag, if it cannot.
    pub(super) fn refusal(
        &mut self,
        link: &mut Link<'_>,
        key: &[u8],
        tag: TypeTag,
    ) -> Result<Option<Foreign>> {
        let Some(value_type) = values::by_tag(tag) else {
            return Ok(Some(tag.into()));
        };
        let format = match self.format {
            Some(format) => format,
            None => self.least_format(link, key)?,
        };
        self.format = Some(format);
        Ok(format.lacks(value_type.feature).then(|| tag.into()))
    }

    /// The oldest format that has the modules in the reply to `HELLO`. Unlike `PICCOLO STATUS`, that needs no permission.
    fn least_format(&self, link: &mut Link<'_>, key: &[u8]) -> Result<Format> {
        let (mut bytes, mut patience) = (Vec::new(), Patience::new(self.stop));
        // A starting node may not know its cluster's format until it serves keys.
        request(&mut bytes, &[b"EXISTS", key]);
        request(&mut bytes, &[b"HELLO"]);
        let hello = loop {
            let mut replies = link.ask(0, &bytes, 2)?.replies;
            match &replies[0] {
                Value::Error(text) if may_pass(text) => {
                    patience.wait(anyhow!("it replied {text}"))?;
                }
                _ => break replies.remove(1),
            }
        };
        let Some(Value::Array(modules)) = field(&hello, "modules") else {
            return Ok(Format::FIRST);
        };
        let names = Vec::from_iter(modules.iter().filter_map(|it| field(it, "name")));
        let is_listed = |(name, _): (&str, u32)| names.contains(&&Value::Bulk(name.into()));
        let listed = (values::TYPES.iter()).filter(|it| it.module.is_some_and(is_listed));
        Ok(listed.fold(Format::FIRST, |least, it| {
            least.max(it.feature.first_format())
        }))
    }
}

/// A field of a RESP2 map.
fn field<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Array(items) = map else {
        return None;
    };
    let name = Value::Bulk(name.into());
    (items.as_chunks().0.iter()).find_map(|[key, value]| (*key == name).then_some(value))
}
