//! The fuzz targets. Each has a parser's seed inputs, and a function that runs the parser on one input.
//!
//! That function returns a "shape": a hash of the parser's result that is the same for similar results. A new shape
//! therefore means that the input triggered new behaviour.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

mod simulator;
mod language;
mod user_input;
mod wire;
mod host;
mod rendering;

/// A parser to fuzz.
pub struct FuzzTarget {
    pub name: &'static str,
    pub description: &'static str,
    /// Returns the seed corpus.
    pub corpus: fn() -> Vec<Vec<u8>>,
    /// Runs the parser on one input. Returns a hash that classifies the result (its shape).
    pub feed: fn(&[u8]) -> u64,
}

/// Returns all targets, starting with the SQL Server simulator's.
pub fn all() -> &'static [FuzzTarget] {
    const COUNT: usize = simulator::ALL.len()
        + language::ALL.len()
        + user_input::ALL.len()
        + wire::ALL.len()
        + host::ALL.len()
        + rendering::ALL.len();
    static ALL: std::sync::LazyLock<Vec<FuzzTarget>> = std::sync::LazyLock::new(|| {
        let mut all = Vec::with_capacity(COUNT);
        for some in [simulator::ALL, language::ALL, user_input::ALL, wire::ALL, host::ALL, rendering::ALL] {
            all.extend(some.iter().map(|FuzzTarget { name, description: what, corpus, feed }| FuzzTarget {
                name,
                description: what,
                corpus: *corpus,
                feed: *feed,
            }));
        }
        all
    });
    &ALL
}

/// Converts a fuzz input to text, replacing invalid UTF-8. This loses no test coverage, because the text parsers can
/// only be given valid UTF-8.
fn text(case: &[u8]) -> String {
    String::from_utf8_lossy(case).into_owned()
}

/// Hashes a parser's result while ignoring digits and quoted text, so that similar results get the same hash.
fn shape(result: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut quoted = false;
    for c in result.chars().take(2_000) {
        quoted ^= matches!(c, '"' | '`');
        if !quoted && !c.is_ascii_digit() {
            c.hash(&mut hasher);
        }
    }
    hasher.finish()
}

fn shape_of<T: std::fmt::Debug, E: std::fmt::Display>(result: Result<T, E>) -> u64 {
    match result {
        Ok(value) => shape(&format!("{value:?}").chars().take(400).collect::<String>()),
        Err(error) => shape(&error.to_string()),
    }
}

/// Combines the hashes (shapes) of several parser results into one hash.
fn combine_shapes(shapes: impl IntoIterator<Item = u64>) -> u64 {
    shapes.into_iter().fold(0, |sum: u64, shape| sum.rotate_left(7) ^ shape)
}
