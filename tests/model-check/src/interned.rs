//! Interns values as small integers. Model states hold only these ids, so that millions of states fit in memory, and
//! anything derived from a value is computed once for all states that share it.
//!
//! Values are compared by their `Debug` output, because the product's types implement neither `Hash` nor `Ord`, and
//! `Debug` shows all their fields.

use std::{
    fmt::Debug,
    hash::Hash,
    sync::{Arc, Mutex, MutexGuard},
};

use ahash::HashMap;

/// Assigns ids to values of one type.
#[derive(Debug)]
pub struct InternTable<T>(Mutex<InternedValues<T>>);

#[derive(Debug)]
struct InternedValues<T> {
    numbers: HashMap<String, u32>,
    contents: Vec<Arc<T>>,
}

impl<T> Default for InternTable<T> {
    fn default() -> Self {
        Self(Mutex::new(InternedValues { numbers: HashMap::default(), contents: Vec::new() }))
    }
}

impl<T: Debug> InternTable<T> {
    fn lock(&self) -> MutexGuard<'_, InternedValues<T>> {
        self.0.lock().expect("the intern table lock is not poisoned")
    }

    pub fn intern(&self, content: T) -> u32 {
        let text = format!("{content:?}");
        let mut known = self.lock();
        if let Some(number) = known.numbers.get(&text) {
            return *number;
        }
        let number = u32::try_from(known.contents.len()).expect("the number of values fits in a u32");
        known.contents.push(Arc::new(content));
        known.numbers.insert(text, number);
        number
    }

    pub fn get(&self, number: u32) -> Arc<T> {
        Arc::clone(&self.lock().contents[number as usize])
    }
}

/// Caches the results of a computation by its input.
#[derive(Debug)]
pub struct MemoCache<K, V>(Mutex<HashMap<K, V>>);

impl<K, V> Default for MemoCache<K, V> {
    fn default() -> Self {
        Self(Mutex::new(HashMap::default()))
    }
}

impl<K: Eq + Hash + Clone, V: Clone> MemoCache<K, V> {
    pub fn get_or_compute(&self, key: &K, work: impl FnOnce() -> V) -> V {
        if let Some(known) = self.lock().get(key) {
            return known.clone();
        }
        let value = work();
        self.lock().insert(key.clone(), value.clone());
        value
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<K, V>> {
        self.0.lock().expect("the cache lock is not poisoned")
    }
}
