//! Byte layouts of messages and stored records, each stated once for both directions.
//!
//! [`layout!`](crate::layout!) lists the fields of a struct in the order of their bytes, and [`tagged!`](crate::tagged!) the variants
//! of an enum with their kinds. A field is [`Plain`] unless it names another [`Layout`].
//! [`converted!`](crate::converted!) writes one type as another, and an irregular layout implements the trait itself.
//!
//! ```
//! use base::layout::{Appended, Layout, List, Plain};
//!
//! struct Report {
//!     shards: Vec<u16>,
//!     is_full: bool,
//! }
//! base::layout!(Report { shards: List, is_full: Appended });
//!
//! let bytes = Plain::encode(&Report { shards: vec![7], is_full: true });
//! assert_eq!(bytes, [1, 0, 0, 0, 2, 0, 0, 0, 7, 0, 1]);
//! let older: Report = Plain::decode(&bytes[..10], "report").unwrap();
//! assert!(!older.is_full);
//! ```
//!
//! A released layout may only gain kinds, and fields at the end of a record. The files in each crate's `tests/pins` hold its bytes.
//!
//! Invariant: a count never reserves memory. A collection grows by the items that were read, and each item takes bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use crate::field::{DecodeError, Fields, put_list, put_record, put_value};
use crate::{ClusterId, Db, Incarnation, Lineage, NodeId, ReplicaId, ShardId, Slot, Timestamp};

/// The result of reading a value.
pub type Decoded<T> = Result<T, DecodeError>;

/// One way to write and read a `T`, which may borrow from bytes that live for `'a`.
///
/// A pair or an array of layouts is the layout of a pair or an array of values.
pub trait Layout<'a, T> {
    /// Appends the value.
    fn put(value: &T, out: &mut Vec<u8>);

    /// Takes a value from the front. Errors name the innermost field, which may be `name`.
    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<T>;

    /// The bytes of the value.
    fn encode(value: &T) -> Vec<u8> {
        let mut out = Vec::new();
        Self::put(value, &mut out);
        out
    }

    /// The value at the front of `bytes`.
    fn decode(bytes: &'a [u8], name: &'static str) -> Decoded<T> {
        Self::read(&mut Fields(bytes), name)
    }
}

/// States the [`Plain`] layout of a struct, or with `as` another one.
///
/// A field is `name`, then optionally `as "its name in errors"` and `: Layout`. Fields after a semicolon are not written, and are
/// read as the given values. Each `where "name": condition` refuses some values with [`DecodeError::Value`].
#[macro_export]
macro_rules! layout {
    (
        $type:ident $(<$life:lifetime>)? $(as $own:ty)? {
            $($field:ident $(as $label:literal)? $(: $layout:ty)?),* $(,)?
            $(; $($unwritten:ident = $value:expr),* $(,)?)?
        }
        $(, where $invalid:literal: $condition:expr)*
    ) => {
        impl<'a> $crate::layout::Layout<'a, $type $(<$life>)?> for $crate::layout::OrPlain<$($own)?> {
            fn put(value: &$type $(<$life>)?, out: &mut Vec<u8>) {
                $(<$crate::layout::OrPlain<$($layout)?>>::put(&value.$field, out);)*
            }

            fn read(fields: &mut $crate::field::Fields<'a>, _: &'static str) -> $crate::layout::Decoded<$type $(<$life>)?> {
                let value = $type {
                    $($field: <$crate::layout::OrPlain<$($layout)?>>::read(fields, [$($label,)? stringify!($field)][0])?,)*
                    $($($unwritten: $value,)*)?
                };
                $(let value = $crate::layout::require(value, $condition, $invalid)?;)*
                Ok(value)
            }
        }
    };
}

/// States the [`Plain`] layout of an enum: a kind u8, then the fields of that variant, each with an optional `: Layout`.
///
/// An unknown kind is a [`DecodeError::Kind`] that names `what`. The kinds that match `records:` have their fields in a [`Record`].
/// The variants in `local:` have no bytes, and writing one panics.
#[macro_export]
macro_rules! tagged {
    (
        $type:ident $(<$life:lifetime>)?, $what:expr, {
            $($kind:tt => $variant:ident
                $(($($item:ident $(: $item_layout:ty)?),*))?
                $({ $($field:ident $(: $layout:ty)?),* })?
            ),* $(,)?
        }
        $(, records: $records:pat)?
        $(, local: $($local:ident)|+)?
    ) => {
        impl<'a> $crate::layout::Layout<'a, $type $(<$life>)?> for $crate::layout::Plain {
            fn put(value: &$type $(<$life>)?, out: &mut Vec<u8>) {
                let (kind, put_fields): (u8, &dyn Fn(&mut Vec<u8>)) = match value {
                    $($type::$variant $(($($item),*))? $({ $($field),* })? => ($kind, &move |_out| {
                        $($(<$crate::layout::OrPlain<$($item_layout)?>>::put($item, _out);)*)?
                        $($(<$crate::layout::OrPlain<$($layout)?>>::put($field, _out);)*)?
                    }),)*
                    $($($type::$local { .. })|+ => panic!("{value:?} is for this node alone"),)?
                };
                out.push(kind);
                $(if matches!(kind, $records) {
                    return $crate::field::put_record(out, put_fields);
                })?
                put_fields(out);
            }

            fn read(fields: &mut $crate::field::Fields<'a>, _: &'static str) -> $crate::layout::Decoded<$type $(<$life>)?> {
                let kind: u8 = fields.read($what)?;
                $(let fields = match matches!(kind, $records) {
                    true => &mut fields.record($what)?,
                    false => fields,
                };)?
                Ok(match kind {
                    $($kind => $type::$variant
                        $(($(<$crate::layout::OrPlain<$($item_layout)?>>::read(fields, stringify!($item))?),*))?
                        $({ $($field: <$crate::layout::OrPlain<$($layout)?>>::read(fields, stringify!($field))?),* })?,
                    )*
                    found => return Err($crate::field::DecodeError::Kind { what: $what, found }),
                })
            }
        }
    };
}

/// The layout that a field names, if any.
#[doc(hidden)]
pub type OrPlain<L = Plain> = L;

/// The value, if it meets the condition. Otherwise the field `name` is invalid.
pub fn require<T>(value: T, condition: impl FnOnce(&T) -> bool, name: &'static str) -> Decoded<T> {
    (condition(&value).then_some(value)).ok_or(DecodeError::Value(name))
}

/// The usual layout of a type.
///
/// Integers are little-endian, a bool is 0 or 1, and the id of a node, cluster or replica is not 0. Texts and byte strings follow their
/// length, a u32.
pub struct Plain;

/// Two plain values.
pub type Pair = (Plain, Plain);

impl<'a> Fields<'a> {
    /// A [`Plain`] value.
    pub fn read<T>(&mut self, name: &'static str) -> Decoded<T>
    where
        Plain: Layout<'a, T>,
    {
        Plain::read(self, name)
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Layout<'_, $type> for Plain {
            fn put(value: &$type, out: &mut Vec<u8>) {
                out.extend_from_slice(&value.to_le_bytes());
            }

            fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<$type> {
                fields.array(name).map(<$type>::from_le_bytes)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64);

/// States that a layout writes a type as a [`Plain`] value of another. The conversion back returns `None` for an invalid value.
#[macro_export]
macro_rules! converted {
    ($layout:ty: $type:ty as $plain:ty, $to:expr, $from:expr) => {
        impl $crate::layout::Layout<'_, $type> for $layout {
            fn put(value: &$type, out: &mut Vec<u8>) {
                let to: fn($type) -> $plain = $to;
                $crate::layout::Plain::put(&to(*value), out);
            }

            fn read(
                fields: &mut $crate::field::Fields<'_>,
                name: &'static str,
            ) -> $crate::layout::Decoded<$type> {
                let from: fn($plain) -> Option<$type> = $from;
                from(fields.read(name)?).ok_or($crate::field::DecodeError::Value(name))
            }
        }
    };
}

converted!(Plain: bool as u8, u8::from, |byte| (byte <= 1).then_some(byte == 1));
converted!(Plain: Db as u8, Db::number, |number| Some(Db::new(number)));
converted!(Plain: Slot as u16, Slot::number, |it| (usize::from(it) < Slot::COUNT).then(|| Slot::new(it)));
converted!(Plain: ShardId as u32, |id| id.0, |id| Some(ShardId(id)));
converted!(Plain: Incarnation as u64, |it| it.0, |it| Some(Incarnation(it)));
converted!(Plain: Timestamp as u64, Timestamp::millis, |it| Some(Timestamp::from_millis(it)));
layout!(Lineage {
    mark,
    noted,
    noted_at
});

/// A byte that is true unless it is 0.
pub struct Flag;

converted!(Flag: bool as u8, u8::from, |byte| Some(byte != 0));

/// An id that is not checked.
pub struct MayBeZero;

macro_rules! ids {
    ($($id:ident),*) => {$(
        converted!(Plain: $id as u64, |id| id.0, |id| (id != 0).then_some($id(id)));
        converted!(MayBeZero: $id as u64, |id| id.0, |id| Some($id(id)));
        converted!(OrZero: Option<$id> as u64, |id| id.map_or(0, |id| id.0), |id| Some((id != 0).then_some($id(id))));
    )*};
}

ids!(NodeId, ClusterId, ReplicaId);

impl<'a> Layout<'a, &'a [u8]> for Plain {
    fn put(bytes: &&[u8], out: &mut Vec<u8>) {
        <Record<Rest>>::put(bytes, out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<&'a [u8]> {
        <Record<Rest>>::read(fields, name)
    }
}

impl Layout<'_, String> for Plain {
    fn put(text: &String, out: &mut Vec<u8>) {
        <Record<Rest>>::put(&text.as_str(), out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<String> {
        <Record<Rest>>::read(fields, name).map(str::to_owned)
    }
}

/// Bytes or a text without a length, up to the end of the record.
pub struct Rest;

impl<'a> Layout<'a, &'a [u8]> for Rest {
    fn put(bytes: &&[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(bytes);
    }

    fn read(fields: &mut Fields<'a>, _: &'static str) -> Decoded<&'a [u8]> {
        Ok(std::mem::take(&mut fields.0))
    }
}

impl<'a> Layout<'a, &'a str> for Rest {
    fn put(text: &&str, out: &mut Vec<u8>) {
        out.extend_from_slice(text.as_bytes());
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<&'a str> {
        str::from_utf8(Rest::read(fields, name)?).map_err(|_| DecodeError::Value(name))
    }
}

/// An option that is written as 0, or as an empty text, if it is `None`.
pub struct OrZero<L = Plain>(PhantomData<L>);

impl<'a, T: Default + PartialEq, L: Layout<'a, T>> Layout<'a, Option<T>> for OrZero<L> {
    fn put(value: &Option<T>, out: &mut Vec<u8>) {
        L::put(value.as_ref().unwrap_or(&T::default()), out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<Option<T>> {
        Ok(Some(L::read(fields, name)?).filter(|value| *value != T::default()))
    }
}

/// An option at the end of a record, which has no bytes if it is `None`.
pub struct Optional<L = Plain>(PhantomData<L>);

impl<'a, T, L: Layout<'a, T>> Layout<'a, Option<T>> for Optional<L> {
    fn put(value: &Option<T>, out: &mut Vec<u8>) {
        value.iter().for_each(|value| L::put(value, out));
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<Option<T>> {
        let is_present = !fields.rest().is_empty();
        is_present.then(|| L::read(fields, name)).transpose()
    }
}

/// A field that a later version appended. It has its default if the record ends before it.
pub struct Appended<L = Plain>(PhantomData<L>);

impl<'a, T: Default, L: Layout<'a, T>> Layout<'a, T> for Appended<L> {
    fn put(value: &T, out: &mut Vec<u8>) {
        L::put(value, out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<T> {
        Optional::<L>::read(fields, name).map(Option::unwrap_or_default)
    }
}

/// A last field that has no bytes while it has its default, so that older versions get the record that they know.
pub struct Omitted<L = Plain>(PhantomData<L>);

impl<'a, T: Default + PartialEq, L: Layout<'a, T>> Layout<'a, T> for Omitted<L> {
    fn put(value: &T, out: &mut Vec<u8>) {
        if *value != T::default() {
            L::put(value, out);
        }
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<T> {
        Appended::<L>::read(fields, name)
    }
}

/// A length u32, then the value. Further bytes within that length are of a later version, and are ignored.
pub struct Record<L = Plain>(PhantomData<L>);

impl<'a, T, L: Layout<'a, T>> Layout<'a, T> for Record<L> {
    fn put(value: &T, out: &mut Vec<u8>) {
        put_record(out, |out| L::put(value, out));
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<T> {
        L::read(&mut fields.record(name)?, name)
    }
}

/// A value that nothing may follow.
pub struct Last<L = Plain>(PhantomData<L>);

impl<'a, T, L: Layout<'a, T>> Layout<'a, T> for Last<L> {
    fn put(value: &T, out: &mut Vec<u8>) {
        L::put(value, out);
    }

    fn read(fields: &mut Fields<'a>, what: &'static str) -> Decoded<T> {
        let value = L::read(fields, what)?;
        match fields.rest().len() {
            0 => Ok(value),
            count => Err(DecodeError::Trailing { what, count }),
        }
    }
}

/// A count u32, then each item as a [`Record`]. An item of a map is its plain key and its value.
pub struct List<L = Plain>(PhantomData<L>);

impl<'a, T, L: Layout<'a, T>> Layout<'a, Vec<T>> for List<L> {
    fn put(items: &Vec<T>, out: &mut Vec<u8>) {
        put_list(out, items.iter(), |out, item| L::put(item, out));
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<Vec<T>> {
        let count: u32 = fields.read(name)?;
        (0..count)
            .map(|_| Record::<L>::read(fields, name))
            .collect()
    }
}

impl<'a, T: Ord, L: Layout<'a, T>> Layout<'a, BTreeSet<T>> for List<L> {
    fn put(items: &BTreeSet<T>, out: &mut Vec<u8>) {
        put_list(out, items.iter(), |out, item| L::put(item, out));
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<BTreeSet<T>> {
        let items: Vec<T> = Self::read(fields, name)?;
        Ok(items.into_iter().collect())
    }
}

impl<'a, K: Ord, V, L: Layout<'a, V>> Layout<'a, BTreeMap<K, V>> for List<L>
where
    Plain: Layout<'a, K>,
{
    fn put(map: &BTreeMap<K, V>, out: &mut Vec<u8>) {
        put_list(out, map.iter(), |out, (key, value)| {
            Plain::put(key, out);
            L::put(value, out);
        });
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<BTreeMap<K, V>> {
        let items: Vec<(K, V)> = List::<(Plain, L)>::read(fields, name)?;
        Ok(items.into_iter().collect())
    }
}

/// Items without a count, up to the end of the record. Unless it is `STRICT`, a malformed item ends them and is no error.
pub struct Repeated<L = Plain, const STRICT: bool = true>(PhantomData<L>);

/// As many items as can be read.
pub type Readable<L = Plain> = Repeated<L, false>;

impl<'a, T, L: Layout<'a, T>, const STRICT: bool> Layout<'a, Vec<T>> for Repeated<L, STRICT> {
    fn put(items: &Vec<T>, out: &mut Vec<u8>) {
        items.iter().for_each(|item| L::put(item, out));
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<Vec<T>> {
        let items = std::iter::from_fn(|| Optional::<L>::read(fields, name).transpose());
        items.take_while(|item| STRICT || item.is_ok()).collect()
    }
}

impl<'a, A, B, L: Layout<'a, A>, M: Layout<'a, B>> Layout<'a, (A, B)> for (L, M) {
    fn put((first, second): &(A, B), out: &mut Vec<u8>) {
        L::put(first, out);
        M::put(second, out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<(A, B)> {
        Ok((L::read(fields, name)?, M::read(fields, name)?))
    }
}

impl<'a, T: Copy + Default, L: Layout<'a, T>, const N: usize> Layout<'a, [T; N]> for [L; N] {
    fn put(items: &[T; N], out: &mut Vec<u8>) {
        items.iter().for_each(|item| L::put(item, out));
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<[T; N]> {
        let mut items = [T::default(); N];
        for item in &mut items {
            *item = L::read(fields, name)?;
        }
        Ok(items)
    }
}

/// A value that begins with its version, as [`put_value`] writes it. Its [`Plain`] layout is that of its fields alone.
pub trait Versioned: Sized
where
    Plain: for<'a> Layout<'a, Self>,
{
    /// The major and the minor version that are written. Every minor version is read.
    const VERSION: (u16, u16);
    /// Its name in errors.
    const WHAT: &'static str;

    /// Appends the encoded form.
    fn encode(&self, out: &mut Vec<u8>) {
        put_value(out, Self::VERSION, |out| Plain::put(self, out));
    }

    /// Reads a value that is all of `bytes`.
    fn decode(bytes: &[u8]) -> Decoded<Self> {
        <Last<WithVersion>>::decode(bytes, Self::WHAT)
    }

    /// Reads a value from the front of `bytes`, and returns its length too.
    fn decode_front(bytes: &[u8]) -> Decoded<(Self, usize)> {
        let (mut fields, length) = Fields::of_value(bytes, Self::VERSION.0, Self::WHAT)?;
        Ok((fields.read(Self::WHAT)?, length))
    }
}

/// A [`Versioned`] value within another.
pub struct WithVersion;

impl<T: Versioned> Layout<'_, T> for WithVersion
where
    Plain: for<'a> Layout<'a, T>,
{
    fn put(value: &T, out: &mut Vec<u8>) {
        value.encode(out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<T> {
        let (value, length) = T::decode_front(fields.rest())?;
        fields.bytes(length, name).map(|_| value)
    }
}

/// A message that is its [`Plain`] layout. Bytes that follow it are of a later version, and are ignored.
pub trait Unversioned: Sized
where
    Plain: for<'a> Layout<'a, Self>,
{
    /// The bytes to send.
    fn encode(&self) -> Vec<u8> {
        Plain::encode(self)
    }

    /// Reads them.
    fn decode(bytes: &[u8]) -> Decoded<Self> {
        Plain::decode(bytes, "message")
    }
}
