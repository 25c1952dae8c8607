//! A cache of parsed expressions.
//!
//! Planning parses the same text for each host, and validation parses it for each failover direction. Without the
//! cache, parsing took more than half the time of `baton check`. Entries never go stale, so they are evicted only to
//! free space.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::Expression;

/// Maximum total source length in the cache. The corresponding syntax trees take a few megabytes.
const CAPACITY_BYTES: usize = 128 * 1024;

static CACHE: Mutex<ExpressionCache> = Mutex::new(ExpressionCache { expressions: BTreeMap::new(), bytes: 0 });

struct ExpressionCache {
    expressions: BTreeMap<String, Expression>,
    bytes: usize,
}

pub(super) fn find(source: &str) -> Option<Expression> {
    CACHE.lock().expressions.get(source).cloned()
}

pub(super) fn insert(expression: &Expression) {
    CACHE.lock().insert(expression);
}

impl ExpressionCache {
    fn insert(&mut self, expression: &Expression) {
        let source = expression.source();
        if self.bytes + source.len() > CAPACITY_BYTES {
            self.expressions.clear();
            self.bytes = 0;
        }
        if self.expressions.insert(source.to_owned(), expression.clone()).is_none() {
            self.bytes += source.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cel::IdedExpr;

    use super::*;

    #[test]
    fn identical_expression_is_parsed_only_once() {
        let [one, other] = ["vars.port + 1", " vars.port + 1 "].map(|text| Expression::parse(text).expect("parses"));
        assert!(Arc::ptr_eq(&one.0, &other.0));
        let numbers = one.clone().with_numeric_coercion();
        assert!(
            !Arc::ptr_eq(&numbers.0, &Expression::parse("vars.port + 1").expect("parses").0),
            "coercion creates a separate expression"
        );
    }

    #[test]
    fn expression_cache_size_is_bounded() {
        let mut cache = ExpressionCache { expressions: BTreeMap::new(), bytes: 0 };
        let long = "x".repeat(2000);
        for number in 0..200 {
            // Insert twice, as when two threads parse the same text concurrently.
            for _ in 0..2 {
                cache.insert(&Expression::new(&format!("{number}{long}"), IdedExpr::default()));
            }
            let bytes: usize = cache.expressions.keys().map(String::len).sum();
            assert_eq!(bytes, cache.bytes);
            assert!(bytes <= CAPACITY_BYTES && !cache.expressions.is_empty());
        }
    }
}
