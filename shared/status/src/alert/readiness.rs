//! Alerts about runbooks that could not run at the moment. Without them, operators would learn of the problem only when
//! they need the runbook.

use baton_model::{
    outcome::Fault,
    readiness::{RunbookReadiness, has_own_alert},
    time::Moment,
};

use super::{Alert, AlertSeverity, format_names, remedy::plan_command};
use crate::view::{GroupView, RunbookView};

/// Runbooks that are blocked for the same reason.
struct BlockedRunbooks<'a> {
    runbooks: Vec<&'a RunbookView>,
    since: Moment,
    cause: &'a Fault,
}

/// Returns the alerts for runbooks that are not ready. Runbooks with the same reason share one alert.
pub(super) fn not_ready_alerts(group: &GroupView) -> Vec<Alert> {
    let mut found: Vec<BlockedRunbooks<'_>> = Vec::new();
    for runbook in &group.runbooks {
        let Some(view) = &runbook.ready else { continue };
        let RunbookReadiness::NotReady { because } = &view.readiness else { continue };
        if has_own_alert(because) {
            continue;
        }
        match found.iter_mut().find(|known| known.cause == because) {
            Some(known) => {
                known.runbooks.push(runbook);
                known.since = known.since.min(view.since);
            }
            None => found.push(BlockedRunbooks { runbooks: vec![runbook], since: view.since, cause: because }),
        }
    }
    let alert = |BlockedRunbooks { runbooks, since, cause: because }: BlockedRunbooks<'_>| {
        let first = runbooks.first()?;
        let names = runbooks.iter().map(|runbook| &runbook.name);
        let Fault { code, message, .. } = because;
        let text = format!("not ready: {}: {} ({code})", format_names(names), message.trim_end_matches('.'));
        let alert = Alert::for_group(group, &format!("ready/{}", first.name), AlertSeverity::Warning, text);
        Some(alert.with_since(Some(since)).with_command(plan_command(group, first, None)))
    };
    found.into_iter().filter_map(alert).collect()
}
