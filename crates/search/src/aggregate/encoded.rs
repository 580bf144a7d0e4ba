//! The rows of a result in one allocation, so that they are cheap to build, to send to a cursor, and to free.

use std::mem;

use base::field::{Fields, put_record};
use base::layout::{Decoded, Layout, Plain};

use crate::Value;

/// About what a decoded row takes beyond its bytes, and what each of its properties does.
const ROW_BYTES: usize = 24;
const PROPERTY_BYTES: usize = 80;

/// Its layout is that of a list of [`NamedValues`](crate::NamedValues). Values are checked only when they are decoded.
#[derive(Clone, Debug, Default)]
pub struct EncodedRows {
    count: u32,
    records: Vec<u8>,
    /// The records before this offset have been taken.
    start: usize,
}

impl EncodedRows {
    /// The number of rows.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether it has no row.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The memory that it holds, also for rows that have been taken.
    pub fn memory_bytes(&self) -> usize {
        self.records.len()
    }

    fn bytes(&self) -> &[u8] {
        &self.records[self.start..]
    }

    /// Appends a row with these names and values.
    pub fn push<'p>(&mut self, properties: impl Iterator<Item = (&'p [u8], &'p Value)> + Clone) {
        put_record(&mut self.records, |out| {
            Plain::put(&(properties.clone().count() as u32), out);
            for (name, value) in properties {
                put_record(out, |out| {
                    Plain::put(&name, out);
                    Plain::put(value, out);
                });
            }
        });
        self.count += 1;
    }

    /// Removes the first rows: up to `count`, and no more once they would take about `limit_bytes` in a reply.
    pub fn take_first(&mut self, count: usize, limit_bytes: usize) -> EncodedRows {
        let (mut rest, mut taken, mut bytes) = (Fields(self.bytes()), 0, 0_usize);
        while taken < count
            && bytes < limit_bytes
            && let Ok(mut row) = rest.record("row")
        {
            let properties = row.read::<u32>("properties").unwrap_or(0) as usize;
            bytes += ROW_BYTES + PROPERTY_BYTES * properties + row.rest().len();
            taken += 1;
        }
        let end = self.records.len() - rest.rest().len();
        if self.start == 0 && taken == self.len() {
            return mem::take(self);
        }
        let first = EncodedRows {
            count: taken as u32,
            records: self.records[self.start..end].to_vec(),
            start: 0,
        };
        (self.count, self.start) = (self.count - first.count, end);
        if self.is_empty() {
            *self = EncodedRows::default();
        }
        first
    }

    /// Decodes each row, as what `convert` makes of its names and values.
    pub fn decode<T>(
        &self,
        convert: impl Fn(&[u8], Value) -> T,
    ) -> impl Iterator<Item = Decoded<Vec<T>>> {
        let mut records = Fields(self.bytes());
        (0..self.count).map(move |_| {
            let mut row = records.record("row")?;
            let count = row.read::<u32>("properties")? as usize;
            // Each property has at least two lengths.
            let mut properties = Vec::with_capacity(count.min(row.rest().len() / 8));
            for _ in 0..count {
                let mut property = row.record("property")?;
                let name: &[u8] = property.read("name")?;
                properties.push(convert(name, property.read("value")?));
            }
            Ok(properties)
        })
    }
}

impl PartialEq for EncodedRows {
    fn eq(&self, other: &EncodedRows) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Layout<'_, EncodedRows> for Plain {
    fn put(rows: &EncodedRows, out: &mut Vec<u8>) {
        Plain::put(&rows.count, out);
        out.extend_from_slice(rows.bytes());
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<EncodedRows> {
        let (count, records): (u32, _) = (fields.read(name)?, fields.rest());
        (0..count).try_for_each(|_| fields.record(name).map(drop))?;
        Ok(EncodedRows {
            count,
            records: records[..records.len() - fields.rest().len()].to_vec(),
            start: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use base::layout::List;

    use super::*;
    use crate::NamedValues;

    #[test]
    fn rows_have_the_layout_of_format_4_and_are_taken_in_pages() {
        let row = |at: usize| vec![(b"name".to_vec(), Value::Text(vec![b'x'; 100 * at])); at % 3];
        let all = Vec::from_iter((0..9).map(row));
        let mut rows = EncodedRows::default();
        for row in &all {
            rows.push(row.iter().map(|it| (&it.0[..], &it.1)));
        }
        let bytes = List::<NamedValues>::encode(&all);
        assert_eq!(Plain::encode(&rows), bytes);
        let read = |bytes: &[u8]| -> Decoded<EncodedRows> { Plain::decode(bytes, "rows") };
        assert_eq!(read(&bytes).as_ref(), Ok(&rows));
        assert!((0..bytes.len()).all(|length| read(&bytes[..length]).is_err()));

        for (count, limit_bytes, expected) in [
            (2, 9999, 0..2),
            (9, 1000, 2..5),
            (9, 1, 5..6),
            (9, 9999, 6..9),
        ] {
            let page = rows.take_first(count, limit_bytes);
            let page = page.decode(|name, value| (name.to_vec(), value));
            assert_eq!(
                Vec::from_iter(page.map(Result::unwrap)),
                all[expected.clone()]
            );
            let rest = List::<NamedValues>::encode(&all[expected.end..].to_vec());
            assert_eq!(Plain::encode(&rows), rest);
        }
        assert_eq!(rows.memory_bytes(), 0);
    }
}
