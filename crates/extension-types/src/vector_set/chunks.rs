//! A large set as commands: a `RESTORE` of its first element, and then `VLOADCHUNK` with one record for each other.
//!
//! A record has the links between its element and earlier ones, so the set is valid after each and nothing is linked again.
//! Its fields are the level, the number of links, and for each the other id and twice its level, plus 1 if it is incoming. The
//! element follows as in a snapshot.

use base::varint;
use rdb::Corrupt;
use vectors::{Adoption, Link};

use super::storage::{MALFORMED, Member, take, take_member};
use super::{ELEMENTS_MAX, VectorSet};
use crate::{Emit, Value};

/// The most records of a command.
const RECORDS_MAX: usize = 4096;

pub(super) fn write(set: &VectorSet, bytes: usize, emit: &mut Emit<'_>) -> Result<(), Corrupt> {
    let mut records = set.linked.adoptions().into_iter().map(|it| set.record(&it));
    let mut first = set.blank();
    first.insertions = set.insertions.saturating_sub(set.size() as u64);
    records
        .next()
        .and_then(|it| first.load(&it))
        .ok_or(MALFORMED)?;
    emit("RESTORE", &[b"0", &first.write_rdb().seal()])?;
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    while let Some(record) = records.next() {
        batch_bytes += record.len();
        batch.push(record);
        if batch_bytes >= bytes || batch.len() == RECORDS_MAX || records.len() == 0 {
            emit(
                "VLOADCHUNK",
                &Vec::from_iter(batch.iter().map(Vec::as_slice)),
            )?;
            (batch, batch_bytes) = (Vec::new(), 0);
        }
    }
    Ok(())
}

impl VectorSet {
    fn record(&self, adoption: &Adoption) -> Vec<u8> {
        let mut out = vec![adoption.level];
        varint::put(&mut out, adoption.links.len() as u64);
        for link in &adoption.links {
            varint::put(&mut out, link.other.into());
            out.push(2 * link.level + u8::from(link.is_incoming));
        }
        self.put_member(adoption.id, &mut out);
        out
    }

    /// The most data bytes that a record adds.
    pub fn record_bytes(&self, record: &[u8]) -> usize {
        let levels = record.first().copied().unwrap_or(0);
        VectorSet::element_bytes(self.shape(), levels.into()) + record.len()
    }

    /// Adds the element of an untrusted record. `None` if that is malformed or has a known name, and then nothing has changed.
    pub fn load(&mut self, mut record: &[u8]) -> Option<()> {
        let bytes = &mut record;
        let (level, count) = (take(bytes)?, take(bytes)?);
        let link = |_: u32| {
            let (other, kind) = (take(bytes)?, take::<u8>(bytes)?);
            Some(Link {
                other,
                level: kind / 2,
                is_incoming: kind % 2 == 1,
            })
        };
        let links: Vec<Link> = (0..count).map(link).collect::<Option<_>>()?;
        let member = take_member(self.shape(), bytes).filter(|_| bytes.is_empty())?;
        self.adopt(&member, level, &links)?;
        self.insertions = self.insertions.saturating_add(1);
        Some(())
    }

    /// Adds an element with given links, unless its name is known. Returns its id.
    pub(super) fn adopt(
        &mut self,
        member: &Member<impl AsRef<[u8]>>,
        level: u8,
        links: &[Link],
    ) -> Option<u32> {
        let name = member.name.as_ref();
        (self.id(name).is_none() && self.linked.ids() < ELEMENTS_MAX).then_some(())?;
        let id = self.linked.adopt(&member.embedding.vector, level, links);
        self.register(id, name, member.embedding.norm);
        self.set_attribute(id, member.attribute.as_ref());
        Some(id)
    }
}
