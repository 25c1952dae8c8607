//! The query string of a page, which holds its selections and filters.

use std::{collections::BTreeMap, fmt};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageQuery(BTreeMap<String, String>);

impl PageQuery {
    /// If a name occurs twice, the last value wins. An empty value counts as absent.
    pub fn parse(text: &str) -> Self {
        form_urlencoded::parse(text.as_bytes()).fold(Self::default(), |query, (name, value)| query.with(&name, value))
    }

    pub fn of(name: &str, value: impl fmt::Display) -> Self {
        Self::default().with(name, value)
    }

    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn with(mut self, name: &str, value: impl fmt::Display) -> Self {
        match value.to_string() {
            value if value.is_empty() => self.0.remove(name),
            value => self.0.insert(name.to_owned(), value),
        };
        self
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The fields whose names start with `prefix`, without it.
    pub fn under(&self, prefix: &str) -> Self {
        Self(self.iter().filter_map(|(name, value)| Some((name.strip_prefix(prefix)?.into(), value.into()))).collect())
    }
}

/// Includes the question mark, unless the query is empty.
impl fmt::Display for PageQuery {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        write!(formatter, "?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.0).finish())
    }
}
