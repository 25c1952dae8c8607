//! A state as the pages show it: an icon shape, a word and a colour. Also the states of runs, steps and tasks.

use baton_status::{
    alert::AlertSeverity,
    view::{RunPhaseView, RunSummary, SiteMovePhase, StatusGlyph, StepView, TaskDisplayState, TextColor},
};
use maud::{Html, Output, ToHtml, html};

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

    pub fn of_color(color: TextColor) -> Option<Self> {
        match color {
            TextColor::Plain | TextColor::Bold => None,
            TextColor::Dim => Some(Self::Idle),
            TextColor::Good => Some(Self::Ok),
            TextColor::Bad => Some(Self::Critical),
            TextColor::Warn => Some(Self::Warning),
            TextColor::Active => Some(Self::Info),
        }
    }

    /// The tone, if it marks a problem.
    pub fn problem(self) -> Option<Self> {
        (self >= Self::Warning).then_some(self)
    }
}

impl ToHtml for Tone {
    fn append_html_to(&self, output: &mut Output) {
        output.push(self.class());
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

impl ToHtml for Icon {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! { svg.icon aria-hidden="true" { use href=(self.href()) {} } });
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub tone: Tone,
    pub icon: Icon,
    pub label: String,
}

impl ToHtml for Status {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! { span.state.(self.tone) { (self.icon) (self.label) } });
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

    pub fn badge(&self) -> Html {
        html! { span.badge.(self.tone) { (self.icon) (self.label) } }
    }

    /// The icon alone, with the word for screen readers.
    pub fn symbol(&self) -> Html {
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
        let is_active = run.is_running() || run.gate.is_some();
        match run.phase {
            RunPhaseView::Succeeded => Self::ok(label),
            RunPhaseView::RolledBack => Self::new(Tone::Warning, Icon::Skipped, label),
            _ if run.over => Self::critical(label),
            _ if run.is_halted() => Self::new(Tone::Critical, Icon::Pause, label),
            _ if run.is_paused() => Self::new(Tone::Warning, Icon::Pause, label),
            _ if run.waiting => Self::warning("Needs an operator"),
            _ if is_active && !run.why.is_empty() => Self::new(Tone::Info, Icon::Pending, "Waiting"),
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

    pub fn of_glyph(glyph: StatusGlyph) -> Self {
        match glyph {
            StatusGlyph::Pending => Self::pending("Not started"),
            StatusGlyph::Waiting => Self::warning("Waiting"),
            StatusGlyph::Running => Self::running("Running"),
            StatusGlyph::Done => Self::ok("Done"),
            StatusGlyph::Skipped => Self::new(Tone::Idle, Icon::Skipped, "Skipped"),
            StatusGlyph::Failed => Self::critical("Failed"),
            StatusGlyph::Unknown => Self::new(Tone::Warning, Icon::Unknown, "Unknown"),
            StatusGlyph::Change => Self::new(Tone::Info, Icon::Change, "Change"),
        }
    }

    pub fn of_step(step: &StepView) -> Self {
        Self::of_glyph(step.glyph())
    }

    pub fn of_task(state: TaskDisplayState) -> Self {
        Self { label: state.as_str().to_owned(), ..Self::of_glyph(state.glyph()) }
    }
}
