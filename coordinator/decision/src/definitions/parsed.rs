//! A process-wide cache of the parsed files of stored groups. Each file is parsed once.
//!
//! The planner and the unauthenticated HTTP endpoints both need the parsed files. The cache key is the stored
//! definition itself, so the cache never returns a file that has been replaced.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use baton_engine::command::GroupDefinition;
use baton_model::{
    digest::Digest,
    group::Group,
    ids::RunbookName,
    outcome::Fault,
    parse::{parse_group, parse_runbook},
    passwords::LiteralPasswords,
    runbook::Runbook,
    yaml,
};
use baton_planner::expand::read_stamp;
use baton_status::view::ExpansionStamp;
use parking_lot::Mutex;

use super::no_longer_valid;

static DEFINITIONS: ParsedDefinitionCache = ParsedDefinitionCache(Mutex::new(BTreeMap::new()));

/// A cache of parsed group files, keyed by the memory address of each definition. The address cannot be reused while
/// the cache holds the definition.
struct ParsedDefinitionCache(Mutex<BTreeMap<usize, Arc<ParsedDefinition>>>);

/// One group's files, parsed lazily.
pub(super) struct ParsedDefinition {
    definition: Arc<GroupDefinition>,
    group: OnceLock<Result<Arc<Group>, Fault>>,
    runbooks: BTreeMap<RunbookName, OnceLock<Result<Arc<Runbook>, Fault>>>,
    runbook_digests: OnceLock<BTreeMap<RunbookName, Digest>>,
    expansion: OnceLock<Option<ExpansionStamp>>,
    passwords: OnceLock<Arc<LiteralPasswords>>,
}

pub(super) fn of(definition: &Arc<GroupDefinition>) -> Arc<ParsedDefinition> {
    DEFINITIONS.of(definition)
}

impl ParsedDefinitionCache {
    fn of(&self, definition: &Arc<GroupDefinition>) -> Arc<ParsedDefinition> {
        let mut cache = self.0.lock();
        let address = Arc::as_ptr(definition).addr();
        if let Some(parsed) = cache.get(&address) {
            return parsed.clone();
        }
        // Evict definitions that only the cache still references.
        cache.retain(|_, parsed| Arc::strong_count(&parsed.definition) > 1);
        let runbooks = definition.runbooks.keys().map(|name| (name.clone(), OnceLock::new())).collect();
        let parsed = Arc::new(ParsedDefinition {
            definition: definition.clone(),
            group: OnceLock::new(),
            runbooks,
            runbook_digests: OnceLock::new(),
            expansion: OnceLock::new(),
            passwords: OnceLock::new(),
        });
        cache.insert(address, parsed.clone());
        parsed
    }
}

impl ParsedDefinition {
    pub fn runbook_digests(&self) -> &BTreeMap<RunbookName, Digest> {
        let runbooks = self.definition.runbooks.iter();
        self.runbook_digests
            .get_or_init(|| runbooks.map(|(name, source)| (name.clone(), Digest::of_text(&source.text))).collect())
    }

    pub fn expansion(&self) -> Option<&ExpansionStamp> {
        self.expansion.get_or_init(|| read_stamp(&self.definition.source.text)).as_ref()
    }

    pub fn passwords(&self) -> Arc<LiteralPasswords> {
        let search = || {
            let files = std::iter::once(&self.definition.source).chain(self.definition.runbooks.values());
            let contents = files.filter_map(|file| Some(yaml::parse(&file.path, &file.text).ok()?.to_json()));
            Arc::new(LiteralPasswords::in_files(&contents.collect::<Vec<_>>()))
        };
        self.passwords.get_or_init(search).clone()
    }

    pub fn group(&self) -> Result<Arc<Group>, Fault> {
        let read = || {
            let source = &self.definition.source;
            parse_group(&source.path, &source.text).map(Arc::new).map_err(|found| no_longer_valid(&found))
        };
        self.group.get_or_init(read).clone()
    }

    /// Returns the parsed runbook, or `None` if the group has no such runbook.
    pub fn runbook(&self, name: &RunbookName) -> Option<Result<Arc<Runbook>, Fault>> {
        let source = self.definition.runbooks.get(name)?;
        let read = || parse_runbook(&source.path, &source.text).map(Arc::new).map_err(|found| no_longer_valid(&found));
        Some(self.runbooks.get(name)?.get_or_init(read).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        definitions::group_of,
        fixtures::{UNFENCED, stored},
    };

    #[test]
    fn group_file_is_parsed_once_until_replaced() {
        let (group, mut stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let [first, second] = [(); 2].map(|()| group_of(&stored).expect("the group file is valid"));
        assert!(*first == group && Arc::ptr_eq(&first, &second));
        let mut newer = (*stored.definition).clone();
        newer.source.text = UNFENCED.replace("10.0.0.2", "10.0.0.3");
        let old = Arc::downgrade(&std::mem::replace(&mut stored.definition, Arc::new(newer)));
        let read = group_of(&stored).expect("the group file is valid");
        assert_eq!(read.hosts.values().last().map(|host| host.address.as_str()), Some("10.0.0.3"));
        assert!(old.upgrade().is_none(), "the replaced definition is evicted");
    }
}
