//! Collects the passwords in the stored files and plans, so that they can be masked in whatever leaves the coordinator.
//!
//! Text that outlives a revision of the files is masked before it is stored. Its passwords may have become secrets since.

use std::{collections::BTreeMap, sync::Arc};

use baton_log::RaftLog;
use baton_model::{digest::Digest, ids::GroupName, passwords::LiteralPasswords};
use parking_lot::Mutex;

use super::{definitions, replica::StateReplica};

/// Remembers the passwords of each stored plan, by its digest. Clones share state.
#[derive(Clone, Default)]
pub struct StoredPasswords(Arc<Mutex<BTreeMap<Digest, LiteralPasswords>>>);

impl StoredPasswords {
    /// Returns the passwords of one group, or else of all. Slow if it has not yet seen the files or plans.
    pub fn collect(&self, log: &RaftLog<StateReplica>, group: Option<&GroupName>) -> LiteralPasswords {
        let is_wanted = |name: &GroupName| group.is_none_or(|wanted| wanted == name);
        let (files, plans): (Vec<_>, BTreeMap<_, _>) = log.with(|replica| {
            let files =
                replica.state.groups.iter().filter(|(name, _)| is_wanted(name)).map(|(_, own)| own.definition.clone());
            let plans = replica.state.runs.values().map(|run| (run.digest.clone(), run.plan.clone()));
            (files.collect(), plans.collect())
        });
        let mut all = LiteralPasswords::default();
        files.iter().for_each(|definition| all.extend(&definitions::passwords(definition)));
        let mut known = self.0.lock();
        known.retain(|digest, _| plans.contains_key(digest));
        for (digest, plan) in plans.into_iter().filter(|(_, plan)| is_wanted(&plan.group)) {
            all.extend(known.entry(digest).or_insert_with(|| LiteralPasswords::in_plan(&plan)));
        }
        all
    }
}
