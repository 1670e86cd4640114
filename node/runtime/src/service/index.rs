//! Entries of secondary indexes, and what is found with them.

/// An entry of an index: the name of the index, and a value. See [`Service::index`](super::Service::index).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexKey {
    pub(crate) index: &'static str,
    pub(crate) value: String,
}

impl IndexKey {
    /// Creates an entry with this value in the index named `index`.
    pub fn new(index: &'static str, value: impl Into<String>) -> Self {
        IndexKey { index, value: value.into() }
    }

    /// The entry as a key of the view. No key is a prefix of another one.
    pub(crate) fn view_key(&self) -> Vec<u8> {
        let length = (self.value.len() as u64).to_be_bytes();
        [self.index.as_bytes(), &[0], &length, self.value.as_bytes()].concat()
    }
}

/// A page of the aggregates that [`Services::find`](crate::client::Services::find) has found.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundPage<S> {
    /// Keys and states, ordered by key.
    pub aggregates: Vec<(String, S)>,
    /// Pass this key as `after` to get the next page. `None`: there are no more.
    pub behind: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_view_key_is_a_prefix_of_another() {
        let values = ["", "a", "ab", "b\0", "\0", "\u{1}"];
        let keys = ["n", "na"].into_iter().flat_map(|index| values.map(|value| IndexKey::new(index, value)));
        let view_keys: Vec<_> = keys.map(|key| key.view_key()).collect();
        for (at, view_key) in view_keys.iter().enumerate() {
            let others = view_keys.iter().enumerate().filter(|(other, _)| *other != at);
            assert!(others.clone().all(|(_, other)| !other.starts_with(view_key)), "{view_key:?}");
            assert_eq!(others.count(), view_keys.len() - 1);
        }
    }
}
