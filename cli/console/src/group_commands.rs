//! The commands of the group page: pausing automatic failover, and cancelling or postponing what is scheduled.

use baton_model::ids::GroupName;
use baton_proto::{
    act::{ActCommand, AutoAction, DrillAction},
    v1::ActRequest,
};
use baton_status::view::{AutoFailoverMode, GroupView};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupCommand {
    Pause,
    Resume,
    Rearm,
    CancelScheduledRun,
    PostponeDrills,
}

impl GroupCommand {
    const ALL: [Self; 5] = [Self::Pause, Self::Resume, Self::Rearm, Self::CancelScheduledRun, Self::PostponeDrills];

    /// The commands that would change something in this group now.
    pub fn offered(group: &GroupView) -> impl Iterator<Item = Self> {
        let (automatic, has_drills) = (group.automatic.as_ref(), group.tests.drill_schedule.is_some());
        let is_paused = automatic.is_some_and(|own| own.paused.is_some());
        Self::ALL.into_iter().filter(move |command| match command {
            Self::Pause => !is_paused && automatic.is_some_and(|own| own.mode == AutoFailoverMode::On),
            Self::Resume => is_paused,
            Self::Rearm => automatic.is_some_and(|own| own.limited.is_some()),
            Self::CancelScheduledRun => group.booking.is_some(),
            Self::PostponeDrills => has_drills,
        })
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|command| command.subcommand() == name)
    }

    /// The equivalent subcommand of `baton`.
    pub fn subcommand(self) -> &'static str {
        match self {
            Self::Pause => "auto pause",
            Self::Resume => "auto resume",
            Self::Rearm => "auto rearm",
            Self::CancelScheduledRun => "schedule cancel",
            Self::PostponeDrills => "drill postpone",
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Pause => "Pause automatic failover",
            Self::Resume => "Resume automatic failover",
            Self::Rearm => "Rearm automatic failover",
            Self::CancelScheduledRun => "Cancel the scheduled run",
            Self::PostponeDrills => "Postpone drills for a week",
        }
    }

    pub fn build_request(self, group: &GroupName, request_id: String, reason: &str) -> ActRequest {
        let group = group.as_str();
        let command = match self {
            Self::Pause => ActCommand::AutoFailover { group, action: AutoAction::Pause },
            Self::Resume => ActCommand::AutoFailover { group, action: AutoAction::Resume },
            Self::Rearm => ActCommand::AutoFailover { group, action: AutoAction::Rearm },
            Self::CancelScheduledRun => ActCommand::CancelScheduledRun { group },
            Self::PostponeDrills => ActCommand::Drill { group, action: DrillAction::Postpone },
        };
        command.into_request(request_id, reason.trim())
    }
}

/// Identifies the group's scheduled run, so that a form cancels only the one that it has shown.
pub(crate) fn scheduled_run_token(group: &GroupView) -> String {
    group.booking.as_ref().map(|own| format!("{} {} {}", own.runbook, own.at.0, own.by.when.0)).unwrap_or_default()
}
