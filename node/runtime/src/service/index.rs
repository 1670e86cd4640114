//! Entries of secondary indexes, queries for them, and their results.
//!
//! ```text
//!   entry = name of the index, 0, 2, value, 0, 1, key of the aggregate
//! ```
//!
//! A byte 0 in the name or the value is escaped as `0, 255`. So the entries of an index sort by value, and then by key. A range
//! bound ends in `0, 0` or `0, 2` instead of `0, 1`, which sorts below or above all entries with that value.
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use corduroy_log::Timestamp;
use std::ops::{Bound, RangeBounds};

/// The exclusive bounds of a range of entries: the lower one, then the upper one.
type Bounds = (Vec<u8>, Vec<u8>);

const BELOW: u8 = 0;
const AT: u8 = 1;
const ABOVE: u8 = 2;

/// A value in an index: a text, an integer of up to 64 bits, a boolean or a [`Timestamp`]. Texts are sorted by their
/// bytes, and integers of all types by their value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexValue(Vec<u8>);

macro_rules! index_values {
    ($($type:ty),* => |$value:ident| $bytes:expr) => {$(
        impl From<$type> for IndexValue {
            fn from($value: $type) -> Self {
                IndexValue($bytes.into())
            }
        }
    )*};
}

index_values!(&str, &String, String => |text| text.as_bytes());
index_values!(bool, u8, u16, u32, u64, usize, i8, i16, i32, i64 => |number| &(number as i128 + (1 << 64)).to_be_bytes()[7..]);
index_values!(Timestamp => |time| IndexValue::from(time.0).0);

impl IndexValue {
    fn bound(&self, index: &str, end: u8) -> Vec<u8> {
        [escaped(index.as_bytes(), ABOVE), escaped(&self.0, end)].concat()
    }
}

fn escaped(bytes: &[u8], end: u8) -> Vec<u8> {
    let mut escaped = bytes.split(|byte| *byte == 0).collect::<Vec<_>>().join(&[0, 255][..]);
    escaped.extend([0, end]);
    escaped
}

/// The key of the aggregate in an entry.
pub(crate) fn key_of_entry(entry: &[u8]) -> Option<&str> {
    let at = entry.windows(2).position(|pair| pair == [0, AT])?;
    std::str::from_utf8(&entry[at + 2..]).ok()
}

/// An entry of an index: the name of the index, and a value. See [`Aggregate::index`](super::Aggregate::index).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexKey {
    index: &'static str,
    value: IndexValue,
}

impl IndexKey {
    /// Creates an entry with this value in the index named `index`.
    pub fn new(index: &'static str, value: impl Into<IndexValue>) -> Self {
        IndexKey { index, value: value.into() }
    }

    /// The entry without the key of its aggregate. No such key is a prefix of another one.
    pub(crate) fn view_key(&self) -> Vec<u8> {
        self.bound(AT)
    }

    /// The bounds of the entries whose aggregates have keys after this one. Empty: all.
    pub(crate) fn bounds_after(&self, key: &str) -> Bounds {
        let after = if key.is_empty() { self.bound(BELOW) } else { [self.view_key(), key.into()].concat() };
        (after, self.bound(ABOVE))
    }

    fn bound(&self, end: u8) -> Vec<u8> {
        self.value.bound(self.index, end)
    }
}

/// Asks for a page of the aggregates with some values in an index, ordered by value and then by key.
#[derive(Clone, Debug)]
pub struct IndexQuery {
    index: String,
    after: Vec<u8>,
    before: Vec<u8>,
    cursor: Option<String>,
    pub(crate) limit: u32,
}

impl IndexQuery {
    /// The aggregates with this value.
    pub fn equal(index: &str, value: impl Into<IndexValue>) -> Self {
        let value = value.into();
        IndexQuery::range(index, value.clone()..=value)
    }

    /// The aggregates with values in a range, such as `10..=20` or `..now`. An aggregate is listed once for each of its values in
    /// the range.
    pub fn range<V: Clone + Into<IndexValue>>(index: &str, range: impl RangeBounds<V>) -> Self {
        let bound = |value: &V, end| value.clone().into().bound(index, end);
        let after = match range.start_bound() {
            Bound::Included(value) => bound(value, BELOW),
            Bound::Excluded(value) => bound(value, ABOVE),
            Bound::Unbounded => escaped(index.as_bytes(), ABOVE),
        };
        let before = match range.end_bound() {
            Bound::Included(value) => bound(value, ABOVE),
            Bound::Excluded(value) => bound(value, BELOW),
            Bound::Unbounded => escaped(index.as_bytes(), ABOVE + 1),
        };

        IndexQuery { index: index.into(), after, before, cursor: None, limit: 1000 }
    }

    /// Sets the size of the page, from 1 to 10,000. Default: 1000.
    pub fn limit(self, limit: u32) -> Self {
        IndexQuery { limit, ..self }
    }

    /// Continues after an earlier page, with its [`Page::next`](super::Page::next). `None`: the first page.
    pub fn after(self, cursor: Option<String>) -> Self {
        IndexQuery { cursor, ..self }
    }

    /// The exclusive bounds of its entries. The error has the name of a parameter, and what is wrong with it.
    pub(crate) fn bounds(&self) -> Result<Bounds, (&'static str, &'static str)> {
        if !(1..=10_000).contains(&self.limit) {
            return Err(("limit", "expected a number from 1 to 10000"));
        }

        let Some(cursor) = &self.cursor else { return Ok((self.after.clone(), self.before.clone())) };
        let entry = URL_SAFE_NO_PAD.decode(cursor).ok().filter(|entry| key_of_entry(entry).is_some());
        let entry = entry.ok_or(("after", "expected the value of `next` of an earlier page"))?;
        Ok((entry.max(self.after.clone()), self.before.clone()))
    }

    /// The error says that the service has no such index.
    pub(crate) fn check_index<S: super::Service>(&self) -> Result<(), String> {
        let unknown = || format!("{} has no index {:?}: its `INDEXES` are {:?}", S::NAME, self.index, S::INDEXES);
        if S::INDEXES.contains(&self.index.as_str()) { Ok(()) } else { Err(unknown()) }
    }

    pub(crate) fn cursor_of(entry: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_has_exactly_the_entries_of_its_values() {
        let texts = ["", "\0", "\0\u{1}", "\u{1}", "a", "a\0", "ab"].map(IndexValue::from);
        let numbers = [i64::MIN.into(), (-1).into(), 0.into(), 1_u8.into(), 255.into(), 256.into(), u64::MAX.into()];
        let bounds = || (0..7).flat_map(|at| [Bound::Included(at), Bound::Excluded(at)]).chain([Bound::Unbounded]);
        for values in [texts, numbers] {
            for (from, to) in bounds().flat_map(|from| bounds().map(move |to| (from, to))) {
                let value = |at: usize| values[at].clone();
                let (after, before) = IndexQuery::range("n", (from.map(value), to.map(value))).bounds().expect("valid");
                for at in 0..7 {
                    for (index, key) in [("n", ""), ("n", "\0\u{1}z"), ("na", "k"), ("", "k")] {
                        let entry = [IndexKey::new(index, value(at)).view_key(), key.into()].concat();
                        assert_eq!(key_of_entry(&entry), Some(key));
                        assert_eq!(after < entry && entry < before, index == "n" && (from, to).contains(&at));
                    }
                }
            }
        }
    }
}
