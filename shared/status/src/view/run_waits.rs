//! The wording of what an unfinished run is waiting for, for the terminal and the web console.

use baton_encoding::join_truncated;
use baton_model::time::{Moment, TimeSpan, display};
use jiff::tz::TimeZone;

use super::{RunView, StepDisplayState, StepView};

/// How long a run must wait before the wait is shown. Normal waits, such as for a change of primary or an agent
/// reconnect, are shorter. Their message would disappear before it could be read.
const MIN_SHOWN_WAIT: TimeSpan = TimeSpan::from_secs(3);
const HOSTS_MAX: usize = 4;

pub struct RunWaitText {
    pub text: String,
    /// Follows `text`: the time that remains until a deadline, between two phrases.
    pub countdown: Option<(&'static str, Moment, &'static str)>,
    /// The line is about one host of the wait before it.
    pub is_detail: bool,
}

impl RunView {
    /// Describes a pending pause, and the waits for an operator, a maintenance window, the old primary or an agent.
    pub fn describe_waits(&self, now: Moment, zone: &TimeZone) -> Vec<RunWaitText> {
        let is_long = |since: Option<Moment>| since.is_none_or(|since| now.since(since) >= MIN_SHOWN_WAIT);
        let mut waits = Vec::new();
        let mut add = |text, countdown, is_detail| waits.push(RunWaitText { text, countdown, is_detail });
        for step @ StepView { id, .. } in &self.steps {
            if step.state == StepDisplayState::Waiting {
                let question = step.question.as_ref().unwrap_or(&step.name);
                add(format!("step {id} is waiting for an operator: {question}"), None, false);
            }
            if !step.waits_for.is_empty() {
                add(format!("step {id} waits for {}", step.waits_for), None, false);
            }
            if !step.holders.is_empty() && is_long(step.began) {
                let countdown = step.gives_up.map(|at| ("; the run halts in ", at, ""));
                add(format!("step {id} waits until the old primary is confirmed stopped"), countdown, false);
                for holder in &step.holders {
                    add(format!("{}: {}", holder.host, holder.why), holder.until.map(|at| (": ", at, " more")), true);
                }
            }
            let agents =
                step.waits.iter().filter(|wait| step.holders.is_empty() && wait.host.is_some() && is_long(wait.since));
            if let Some(cause) = agents.clone().next().map(|wait| &wait.what) {
                let hosts = join_truncated(agents.clone().filter_map(|wait| wait.host.as_ref()), HOSTS_MAX);
                let since = agents.clone().filter_map(|wait| wait.since).min();
                let since =
                    since.map_or_else(String::new, |since| format!(" since {}", display::format_time(since, zone)));
                let countdown =
                    agents.filter_map(|wait| wait.until).min().map(|at| ("; the outcome becomes unknown in ", at, ""));
                add(
                    format!("step {id} waits for {hosts}: {cause}{since}. Check that baton-agent is running"),
                    countdown,
                    false,
                );
            }
        }
        if let Some(step) = self.summary.pause_before.as_ref().filter(|_| self.summary.gate.is_none()) {
            add(format!("the run will pause before step {step}"), None, false);
        }
        waits
    }
}
