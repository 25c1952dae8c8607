//! Collects the passwords in the stored files and plans, so that they can be masked in whatever leaves the coordinator.
//!
//! Text that outlives a revision of the files is masked before it is stored. Its passwords may have become secrets since.

use std::{collections::BTreeMap, sync::Arc};

use baton_engine::command::LogCommand;
use baton_log::RaftLog;
use baton_model::{digest::Digest, ids::GroupName, passwords::LiteralPasswords};
use parking_lot::Mutex;

use super::{definitions, replica::StateReplica};
use crate::blocking;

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

    /// Masks the texts of a command that quote a host, and are kept in the audit trail or beyond their run.
    pub fn mask_command(&self, log: &RaftLog<StateReplica>, command: &mut LogCommand) {
        let passwords = |group: Option<&GroupName>| blocking::run_now(|| self.collect(log, group).mask());
        let mask = |group: Option<&GroupName>, text: &mut String| passwords(group).mask_text(text);
        match command {
            LogCommand::CallOffRun { run, why } => mask(Some(&run.group), why),
            LogCommand::MissBooking { group, why: text, .. } | LogCommand::RecordJudgement { group, what: text } => {
                mask(Some(group), text);
            }
            LogCommand::RecordDeeds { deeds, .. } => {
                deeds.iter_mut().for_each(|intervention| mask(Some(&intervention.group), &mut intervention.what));
            }
            LogCommand::NoteMatters { begun, .. } => {
                begun.iter_mut().for_each(|alert| mask(alert.group.as_ref(), &mut alert.says));
            }
            LogCommand::ReportTask { task, report }
                if log.with(|replica| replica.state.runs.get(&task.run).is_some_and(|run| run.plan.is_rehearsal())) =>
            {
                let passwords = passwords(Some(&task.run.group));
                passwords.mask_document(&mut report.data);
                report.fault.iter_mut().for_each(|fault| passwords.mask_text(&mut fault.message));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::views::tests::api, fixtures::UNFENCED};

    /// Every viewer can export the audit trail, and its hash chain allows no later masking.
    #[tokio::test]
    async fn reasons_that_quote_a_host_are_stored_without_passwords() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), &format!("{UNFENCED}vars: {{ db_password: Zprx7tq4 }}\n")).await;
        let commands = |text: &str| {
            let group: GroupName = "shop".parse().expect("a name");
            [
                LogCommand::CallOffRun { run: "shop-1".parse().expect("a run"), why: text.to_owned() },
                LogCommand::MissBooking { group: group.clone(), booking: 1, why: text.to_owned() },
                LogCommand::RecordJudgement { group, what: text.to_owned() },
            ]
        };

        let mut masked = commands("login with Zprx7tq4 failed");
        masked.iter_mut().for_each(|command| StoredPasswords::default().mask_command(&api.log, command));

        assert_eq!(masked, commands("login with [hidden] failed"));
    }
}
