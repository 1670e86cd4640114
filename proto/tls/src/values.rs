//! Parses the lines `name = value` of a cluster key file, and the lines `name: value` of a credentials file.
use crate::KeyError;

/// Named values of a file, in its order. Empty lines and comments (`#`) are skipped.
pub(crate) struct Values<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Values<'a> {
    /// Reads the lines of `text`, each a name, the separator and a value.
    ///
    /// # Errors
    /// If a line has none of these names.
    pub(crate) fn parse(text: &'a str, separator: char, names: &[&str]) -> Result<Self, KeyError> {
        let mut values = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            match line.split_once(separator).map(|(name, value)| (name.trim(), value.trim())) {
                Some((name, value)) if names.contains(&name) => values.push((name, value)),
                _ => return Err(KeyError::UnknownLine(number)),
            }
        }
        Ok(Values(values))
    }

    /// All values with this name.
    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(found, _)| *found == name).map(|(_, value)| *value)
    }

    /// The first value with this name.
    pub(crate) fn one(&self, name: &'static str) -> Result<&'a str, KeyError> {
        self.all(name).next().ok_or(KeyError::Invalid(name))
    }
}
