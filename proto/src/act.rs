//! Converts between [`ActRequest`], whose fields mean something different for each verb, and [`ActCommand`].
//!
//! Reading never fails, because a coordinator authorizes a request before it reports an unknown verb or an invalid
//! name. The enums gain a variant with each new verb, so clients outside Baton should match them with a wildcard.

use crate::v1::{ActRequest, StartRequest};

/// The verbs, for the error about an unknown one.
pub const VERBS: &str = "retry, skip, pause, resume, abort, confirm, approve, override, lost, primary, auto, remove, \
                         revoke, notify, book, unbook, drill";

const ANYWAY: &str = "anyway";
const ACCEPT_DATA_LOSS: &str = "accept-data-loss";
const MUST_COMPLETE: &str = "end";

/// An operator's command. As in protobuf, an empty string is an omitted value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ActCommand<'a> {
    /// `run` is the ID of a run or of a site move.
    ControlRun {
        run: &'a str,
        action: RunAction<'a>,
    },
    AutoFailover {
        group: &'a str,
        action: AutoAction<'a>,
    },
    Drill {
        group: &'a str,
        action: DrillAction<'a>,
    },
    /// With `must_complete`, the run starts only if no step after the change of primary is predicted to fail.
    ScheduleRun {
        start: Option<&'a StartRequest>,
        must_complete: bool,
    },
    CancelScheduledRun {
        group: &'a str,
    },
    DeclareLost {
        group: &'a str,
        member: &'a str,
        anyway: bool,
    },
    ConfirmPrimary {
        group: &'a str,
        member: &'a str,
        anyway: bool,
    },
    RemoveGroup {
        group: &'a str,
    },
    Revoke(Revocation<'a>),
    TestChannel {
        channel: &'a str,
    },
    Unknown {
        verb: &'a str,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunAction<'a> {
    Retry { step: &'a str, host: &'a str },
    Skip { step: &'a str, host: &'a str, accept_data_loss: bool },
    Pause { before: &'a str },
    Resume,
    Abort,
    Confirm { step: &'a str },
    Approve { step: &'a str },
    Override { guard: &'a str },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoAction<'a> {
    Pause,
    /// Also suspends the lease.
    PauseKeepRunning,
    Resume,
    Rearm,
    Unknown(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DrillAction<'a> {
    Start { shown: Option<&'a StartRequest> },
    Postpone,
    Unknown(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revocation<'a> {
    /// The subject of the certificates, such as `agent/db1`.
    pub subject: &'a str,
    /// The ID that later certificates must carry. Without it, certificates are revoked by their issue time.
    pub id: &'a str,
    pub anyway: bool,
}

impl<'a> From<&'a ActRequest> for ActCommand<'a> {
    fn from(request: &'a ActRequest) -> Self {
        let ActRequest { run, step, host, group, member, guard, revocation_id, .. } = request;
        let start = request.start.as_ref();
        let anyway = guard == ANYWAY;
        let control = |action| Self::ControlRun { run, action };

        match (request.verb.as_str(), guard.as_str()) {
            ("retry", _) => control(RunAction::Retry { step, host }),
            ("skip", guard) => control(RunAction::Skip { step, host, accept_data_loss: guard == ACCEPT_DATA_LOSS }),
            ("pause", _) => control(RunAction::Pause { before: step }),
            ("resume", _) => control(RunAction::Resume),
            ("abort", _) => control(RunAction::Abort),
            ("confirm", _) => control(RunAction::Confirm { step }),
            ("approve", _) => control(RunAction::Approve { step }),
            ("override", guard) => control(RunAction::Override { guard }),
            ("auto", "pause") => Self::AutoFailover { group, action: AutoAction::Pause },
            ("auto", "pause-keep-running") => Self::AutoFailover { group, action: AutoAction::PauseKeepRunning },
            ("auto", "resume") => Self::AutoFailover { group, action: AutoAction::Resume },
            ("auto", "rearm") => Self::AutoFailover { group, action: AutoAction::Rearm },
            ("auto", other) => Self::AutoFailover { group, action: AutoAction::Unknown(other) },
            ("drill", "start") => Self::Drill { group, action: DrillAction::Start { shown: start } },
            ("drill", "put-off") => Self::Drill { group, action: DrillAction::Postpone },
            ("drill", other) => Self::Drill { group, action: DrillAction::Unknown(other) },
            ("book", guard) => Self::ScheduleRun { start, must_complete: guard == MUST_COMPLETE },
            ("unbook", _) => Self::CancelScheduledRun { group },
            ("lost", _) => Self::DeclareLost { group, member, anyway },
            ("primary", _) => Self::ConfirmPrimary { group, member, anyway },
            ("remove", _) => Self::RemoveGroup { group },
            ("revoke", _) => Self::Revoke(Revocation { subject: member, id: revocation_id, anyway }),
            ("notify", channel) => Self::TestChannel { channel },
            (verb, _) => Self::Unknown { verb },
        }
    }
}

impl ActCommand<'_> {
    pub fn into_request(self, request_id: String, reason: &str) -> ActRequest {
        let of_group =
            |verb: &str, guard: &str, group: &str| ActRequest { group: group.into(), ..request(verb, guard) };

        let command = match self {
            Self::ControlRun { run, action } => ActRequest { run: run.into(), ..run_request(action) },
            Self::AutoFailover { group, action } => match action {
                AutoAction::Pause => of_group("auto", "pause", group),
                AutoAction::PauseKeepRunning => of_group("auto", "pause-keep-running", group),
                AutoAction::Resume => of_group("auto", "resume", group),
                AutoAction::Rearm => of_group("auto", "rearm", group),
                AutoAction::Unknown(other) => of_group("auto", other, group),
            },
            Self::Drill { group, action } => match action {
                DrillAction::Start { shown } => {
                    ActRequest { start: shown.cloned(), ..of_group("drill", "start", group) }
                }
                DrillAction::Postpone => of_group("drill", "put-off", group),
                DrillAction::Unknown(other) => of_group("drill", other, group),
            },
            Self::ScheduleRun { start, must_complete } => {
                ActRequest { start: start.cloned(), ..request("book", flag(must_complete, MUST_COMPLETE)) }
            }
            Self::CancelScheduledRun { group } => of_group("unbook", "", group),
            Self::DeclareLost { group, member, anyway } => {
                ActRequest { member: member.into(), ..of_group("lost", flag(anyway, ANYWAY), group) }
            }
            Self::ConfirmPrimary { group, member, anyway } => {
                ActRequest { member: member.into(), ..of_group("primary", flag(anyway, ANYWAY), group) }
            }
            Self::RemoveGroup { group } => of_group("remove", "", group),
            Self::Revoke(Revocation { subject, id, anyway }) => ActRequest {
                member: subject.into(),
                revocation_id: id.into(),
                ..request("revoke", flag(anyway, ANYWAY))
            },
            Self::TestChannel { channel } => request("notify", channel),
            Self::Unknown { verb } => request(verb, ""),
        };
        ActRequest { request_id, reason: reason.into(), ..command }
    }
}

fn run_request(action: RunAction<'_>) -> ActRequest {
    let of_step = |verb: &str, step: &str| ActRequest { step: step.into(), ..request(verb, "") };
    match action {
        RunAction::Retry { step, host } => ActRequest { host: host.into(), ..of_step("retry", step) },
        RunAction::Skip { step, host, accept_data_loss } => ActRequest {
            host: host.into(),
            guard: flag(accept_data_loss, ACCEPT_DATA_LOSS).into(),
            ..of_step("skip", step)
        },
        RunAction::Pause { before } => of_step("pause", before),
        RunAction::Resume => request("resume", ""),
        RunAction::Abort => request("abort", ""),
        RunAction::Confirm { step } => of_step("confirm", step),
        RunAction::Approve { step } => of_step("approve", step),
        RunAction::Override { guard } => request("override", guard),
    }
}

fn flag(is_set: bool, text: &'static str) -> &'static str {
    if is_set { text } else { "" }
}

fn request(verb: &str, guard: &str) -> ActRequest {
    ActRequest { verb: verb.into(), guard: guard.into(), ..ActRequest::default() }
}
