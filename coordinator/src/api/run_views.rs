//! Builds the views of runs.

use baton_engine::state::Run;
use baton_model::{
    author::ChangeActor,
    ids::{GroupName, HostName, RunId, StepId},
};
use baton_status::view::RunView;
use bytes::Bytes;
use tonic::Status;

use super::{
    errors::{parse_name, run_not_found},
    operator::OperatorApi,
    response_size,
    views::document,
};
use crate::{authorization::VisibleGroups, views};

/// Parses a run ID such as `pom-17`. A step and host may follow, as in `pom-17 4 db1`, to request that task's
/// untruncated output.
pub(super) fn parse_run_and_task(text: &str) -> Result<(RunId, Option<(StepId, HostName)>), Status> {
    let Some((run, task)) = text.split_once(' ') else { return Ok((parse_name(text)?, None)) };
    let (step, host) = task.rsplit_once(' ').unwrap_or((task, ""));
    Ok((parse_name(run)?, Some((StepId(step.to_owned()), parse_name(host)?))))
}

impl OperatorApi {
    /// The error for a run that never existed or is no longer retained.
    pub(super) fn run_not_found(&self, id: &RunId) -> Status {
        self.log.with(|replica| run_not_found(&replica.state, id))
    }

    /// Builds the full view of a run. Slow if the run has many hosts.
    fn run_view(&self, id: &RunId) -> Result<RunView, Status> {
        let now = self.proposer.now();
        let state = self.log.with(|replica| replica.run(id)).ok_or_else(|| self.run_not_found(id))?;
        let run = &state.runs[id];
        let mut view = views::run::view(run, state.level, &self.sessions, now);
        if view.summary.over {
            view.catch_up = self.log.with(|replica| views::run::catch_up_progress(&replica.state, id, now));
        }
        if let Some(awaited) = views::fencing_waits::pending_transfer(&state, run) {
            let term = self.log.leadership().borrow().term;
            awaited.add_to_view(&mut view, &self.sessions, |group, host| {
                self.lease_renewal.expired_for(term, group, host)
            });
        }
        Ok(view)
    }

    /// The run's view, truncated to fit a response. The selected task's output stays complete.
    pub(super) fn truncated_run_view(
        &self,
        actor: &ChangeActor,
        id: &RunId,
        selection: Option<&(StepId, HostName)>,
    ) -> Result<RunView, Status> {
        let mut view = self.run_view(id)?;
        self.mark_refused_commands(actor, &mut view);
        response_size::fit_run(&mut view, selection);
        Ok(view)
    }

    /// The runs of one group, or of all groups.
    pub(super) fn runs(&self, group: Option<&GroupName>, visibility: &VisibleGroups) -> Result<Bytes, Status> {
        let now = self.proposer.now();
        // Build the run summaries while holding the state lock. That is cheaper than copying whole runs out of the
        // state.
        let runs: Vec<_> = self.log.with(|replica| {
            let is_selected =
                |run: &&Run| group.is_none_or(|group| run.id.group == *group) && visibility.contains(&run.id.group);
            let runs = replica.state.runs.values().filter(is_selected);
            runs.map(|run| views::run::summary(run, now)).collect()
        });
        document(&runs)
    }
}
