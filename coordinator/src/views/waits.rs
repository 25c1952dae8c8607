//! What the steps of a run are waiting for: an operator, a maintenance window, or disconnected agents.
//!
//! [`super::fencing_waits`] adds the hosts that a role transfer is waiting for. Only the agents and the leader know
//! those hosts; the Raft log does not.

use baton_engine::{
    due,
    level::FeatureLevel,
    state::{Run, StepState, TaskState, TaskStatus, run::StepStatus},
};
use baton_model::{plan::PlanStep, time::Moment};
use baton_status::view::{AvailableRunCommandView, StepWaitConditionView};

use super::{group::disconnected_since, run::is_continuing, run_commands};
use crate::agents::sessions::AgentSessionRegistry;

/// The inputs for describing what a run is waiting for.
pub struct RunWaitContext<'a> {
    pub run: &'a Run,
    pub level: FeatureLevel,
    pub sessions: &'a AgentSessionRegistry,
    pub now: Moment,
}

impl RunWaitContext<'_> {
    /// Returns what the step is waiting for. `planned` is `None` for an undo step. `question` is the step's prompt for
    /// the operator.
    pub fn waits(
        &self,
        planned: Option<&PlanStep>,
        state: &StepState,
        question: Option<&str>,
    ) -> Vec<StepWaitConditionView> {
        let step_wait = planned.filter(|_| is_continuing(self.run)).and_then(|step| match &state.verdict {
            StepStatus::Waiting => {
                let response = run_commands::confirm_command(self.run, &step.id);
                let what = question.unwrap_or(&step.name).to_owned();
                Some(StepWaitConditionView {
                    since: state.began,
                    command: response.map(|offered| offered.command),
                    ..wait(what)
                })
            }
            StepStatus::AwaitsWindow => {
                let window = step.window.as_ref()?;
                let until = window.next_opening(self.now).map(|opening| opening.opens);
                let AvailableRunCommandView { command, .. } = run_commands::override_command(self.run, "window", "");
                Some(StepWaitConditionView { until, command: Some(command), ..wait(window.describe_wait(self.now)) })
            }
            StepStatus::Open
            | StepStatus::Probing { .. }
            | StepStatus::AwaitsLease { .. }
            | StepStatus::Done { .. }
            | StepStatus::Skipped { .. }
            | StepStatus::Failed { .. } => None,
        });
        step_wait.into_iter().chain(state.tasks.iter().filter_map(|task| self.disconnected_wait(task))).collect()
    }

    /// If the task's host is disconnected, returns a description of that wait. A disconnected host can neither receive
    /// the task nor acknowledge a fencing token.
    fn disconnected_wait(&self, task: &TaskState) -> Option<StepWaitConditionView> {
        let awaited = matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. });
        if !awaited || self.sessions.session_of(&task.host).is_some() {
            return None;
        }
        Some(StepWaitConditionView {
            host: Some(task.host.clone()),
            since: disconnected_since(&task.host, self.sessions, self.now),
            until: due::expiry_deadline(task, self.level),
            ..wait("its agent is not connected".to_owned())
        })
    }
}

fn wait(what: String) -> StepWaitConditionView {
    StepWaitConditionView { what, host: None, component: None, since: None, until: None, command: None }
}
