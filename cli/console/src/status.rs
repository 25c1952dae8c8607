//! A state as the pages show it: an icon shape, a word and a colour. Also the states of runs, steps and tasks.

use baton_model::{
    alert::AlertSeverity,
    view::{RunSummary, SiteMovePhase, StepDisplayState, StepView, TaskDisplayState},
};
use maud::{Markup, Render, html};

use crate::format::capitalize;

/// A colour, from the best state to the worst. It renders as its CSS class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Ok,
    Info,
    Idle,
    Warning,
    Critical,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Info => "info",
            Self::Idle => "idle",
            Self::Warning => "warn",
            Self::Critical => "crit",
        }
    }

    /// The tone, if it marks a problem.
    pub fn problem(self) -> Option<Self> {
        (self >= Self::Warning).then_some(self)
    }
}

impl Render for Tone {
    fn render_to(&self, buffer: &mut String) {
        buffer.push_str(self.class());
    }
}

/// A symbol of `asset/icons.svg`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Icon {
    Address,
    Change,
    Chevron,
    Critical,
    Database,
    Drill,
    Host,
    Lease,
    Live,
    Move,
    Note,
    Ok,
    Pause,
    Pending,
    Pooler,
    Primary,
    Repair,
    Running,
    Skipped,
    Standby,
    Transfer,
    Unknown,
    User,
    Warning,
}

impl Icon {
    pub fn href(self) -> &'static str {
        match self {
            Self::Address => "#i-address",
            Self::Change => "#i-change",
            Self::Chevron => "#i-chevron",
            Self::Critical => "#i-crit",
            Self::Database => "#i-database",
            Self::Drill => "#i-drill",
            Self::Host => "#i-host",
            Self::Lease => "#i-lease",
            Self::Live => "#i-live",
            Self::Move => "#i-move",
            Self::Note => "#i-note",
            Self::Ok => "#i-ok",
            Self::Pause => "#i-pause",
            Self::Pending => "#i-pending",
            Self::Pooler => "#i-pooler",
            Self::Primary => "#i-primary",
            Self::Repair => "#i-repair",
            Self::Running => "#i-running",
            Self::Skipped => "#i-skipped",
            Self::Standby => "#i-standby",
            Self::Transfer => "#i-transfer",
            Self::Unknown => "#i-unknown",
            Self::User => "#i-user",
            Self::Warning => "#i-warn",
        }
    }
}

impl Render for Icon {
    fn render(&self) -> Markup {
        html! { svg.icon aria-hidden="true" { use href=(self.href()) {} } }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub tone: Tone,
    pub icon: Icon,
    pub label: String,
}

impl Render for Status {
    fn render(&self) -> Markup {
        html! { span.state.(self.tone) { (self.icon) (self.label) } }
    }
}

impl Status {
    pub fn new(tone: Tone, icon: Icon, label: impl Into<String>) -> Self {
        Self { tone, icon, label: label.into() }
    }

    pub fn ok(label: impl Into<String>) -> Self {
        Self::new(Tone::Ok, Icon::Ok, label)
    }

    pub fn warning(label: impl Into<String>) -> Self {
        Self::new(Tone::Warning, Icon::Warning, label)
    }

    pub fn critical(label: impl Into<String>) -> Self {
        Self::new(Tone::Critical, Icon::Critical, label)
    }

    pub fn unknown(label: impl Into<String>) -> Self {
        Self::new(Tone::Idle, Icon::Unknown, label)
    }

    pub fn running(label: impl Into<String>) -> Self {
        Self::new(Tone::Info, Icon::Running, label)
    }

    pub fn pending(label: impl Into<String>) -> Self {
        Self::new(Tone::Idle, Icon::Pending, label)
    }

    pub fn badge(&self) -> Markup {
        html! { span.badge.(self.tone) { (self.icon) (self.label) } }
    }

    /// The icon alone, with the word for screen readers.
    pub fn symbol(&self) -> Markup {
        html! { svg.icon.(self.tone) role="img" aria-label=(self.label) { use href=(self.icon.href()) {} } }
    }

    pub fn of_severity(severity: AlertSeverity) -> Self {
        match severity {
            AlertSeverity::Critical => Self::critical("Critical"),
            AlertSeverity::Warning => Self::warning("Warning"),
        }
    }

    pub fn of_run(run: &RunSummary) -> Self {
        let label = capitalize(run.state());
        match run.state() {
            "succeeded" => Self::ok(label),
            "rolled back" => Self::new(Tone::Warning, Icon::Skipped, label),
            _ if run.over => Self::critical(label),
            _ if is_halted(run) => Self::new(Tone::Critical, Icon::Pause, label),
            "paused" => Self::new(Tone::Warning, Icon::Pause, label),
            _ if run.waiting => Self::warning("Needs an operator"),
            "running" | "waiting" if !run.why.is_empty() => Self::new(Tone::Info, Icon::Pending, "Waiting"),
            _ => Self::running(label),
        }
    }

    pub fn of_site_move(phase: SiteMovePhase) -> Self {
        let label = capitalize(phase.as_str());
        match phase {
            SiteMovePhase::Running => Self::running(label),
            SiteMovePhase::Waiting => Self::warning(label),
            SiteMovePhase::Succeeded => Self::ok(label),
            SiteMovePhase::Incomplete | SiteMovePhase::Aborted => Self::critical(label),
        }
    }

    pub fn of_step(step: &StepView) -> Self {
        match step.state {
            StepDisplayState::Pending if step.waits_for.is_empty() => Self::pending("Not started"),
            StepDisplayState::Pending | StepDisplayState::Waiting => Self::warning("Waiting"),
            StepDisplayState::Running => Self::running("Running"),
            StepDisplayState::Done => Self::ok("Done"),
            StepDisplayState::Skipped => Self::new(Tone::Idle, Icon::Skipped, "Skipped"),
            StepDisplayState::Failed => Self::critical("Failed"),
            StepDisplayState::Unknown => Self::new(Tone::Warning, Icon::Unknown, "Unknown"),
        }
    }

    pub fn of_task(state: TaskDisplayState) -> Self {
        let label = state.as_str();
        match state {
            TaskDisplayState::Pending => Self::pending(label),
            TaskDisplayState::Dispatched | TaskDisplayState::Running | TaskDisplayState::Fencing => {
                Self::running(label)
            }
            TaskDisplayState::Unchanged | TaskDisplayState::Changed => Self::ok(label),
            TaskDisplayState::Failed | TaskDisplayState::Refused => Self::critical(label),
            TaskDisplayState::Unknown => Self::new(Tone::Warning, Icon::Unknown, label),
            TaskDisplayState::Skipped => Self::new(Tone::Idle, Icon::Skipped, label),
        }
    }
}

pub fn is_halted(run: &RunSummary) -> bool {
    matches!(run.phase.as_str(), "halted" | "abort halted")
}

pub fn has_succeeded(run: &RunSummary) -> bool {
    run.phase == "succeeded"
}

/// Whether the task failed, was refused, or has an unknown outcome.
pub fn is_unsuccessful(state: TaskDisplayState) -> bool {
    matches!(state, TaskDisplayState::Failed | TaskDisplayState::Refused | TaskDisplayState::Unknown)
}
