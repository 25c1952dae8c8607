//! Converts a button press on the run page into a command for that run.

use std::collections::HashMap;

use baton_model::{digest::Digest, ids::RunId};
use baton_proto::v1::ActRequest;
use baton_status::view::AvailableRunCommandView;

/// Parses form or query fields. If a name occurs twice, the last value wins.
pub fn parse_form(form: &[u8]) -> HashMap<String, String> {
    form_urlencoded::parse(form).into_owned().collect()
}

/// An operator's command to a run, such as retry, skip or abort. It is encoded in the value of a button on the run
/// page.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RunControlCommand {
    pub verb: String,
    pub step: String,
    pub host: String,
    pub guard: String,
}

impl RunControlCommand {
    /// Builds the button's command from a command that the coordinators list as available for the run. Returns `None`
    /// for a skip that can lose data, because a button must not give that consent, and for an override of a safety check
    /// whose name cannot be parsed. The operator must then use the CLI.
    pub fn from_offered(offered: &AvailableRunCommandView, run: &RunId) -> Option<Self> {
        if offered.command.contains(" --accept-data-loss ") {
            return None;
        }

        let is_override = offered.verb == "override";
        Some(Self {
            verb: offered.verb.clone(),
            step: offered.step.as_ref().map(ToString::to_string).unwrap_or_default(),
            host: offered.host.as_ref().map(ToString::to_string).unwrap_or_default(),
            guard: if is_override { parse_override_guard(&offered.command, run)? } else { String::new() },
        })
    }

    pub fn decode(encoded: &str) -> Self {
        let mut fields = parse_form(encoded.as_bytes());
        let mut field = |name: &str| fields.remove(name).unwrap_or_default();
        Self { verb: field("verb"), step: field("step"), host: field("host"), guard: field("guard") }
    }

    pub fn encode(&self) -> String {
        let mut text = form_urlencoded::Serializer::new(String::new());
        text.append_pair("verb", &self.verb).append_pair("step", &self.step);
        text.append_pair("host", &self.host).append_pair("guard", &self.guard);
        text.finish()
    }

    /// Whether the command is irreversible and therefore needs confirmation.
    pub fn is_irreversible(&self) -> bool {
        matches!(self.verb.as_str(), "skip" | "abort" | "override")
    }

    /// Builds the API request. Its ID is derived from the page load ID `page`, so a double click is executed only once.
    pub fn build_request(&self, run: &impl std::fmt::Display, page: &str, reason: &str) -> ActRequest {
        let Digest(mut request_id) = Digest::of_bytes(format!("{page} {run} {}", self.encode()).as_bytes());
        request_id.truncate(32);
        ActRequest {
            request_id,
            run: run.to_string(),
            verb: self.verb.clone(),
            step: self.step.clone(),
            host: self.host.clone(),
            reason: reason.trim().to_owned(),
            guard: self.guard.clone(),
            ..ActRequest::default()
        }
    }
}

/// Extracts the name of the safety check from the CLI command line that overrides it. The coordinators do not send the
/// name separately. It is between the run ID and `--reason`, and may be shell-quoted.
fn parse_override_guard(command: &str, run: &RunId) -> Option<String> {
    let (before, _) = command.split_once(" --reason ")?;
    let (_, quoted) = before.split_once(&format!(" {run} "))?;
    Some(match quoted.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        Some(inner) => inner.replace(r"'\''", "'"),
        None => quoted.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use baton_model::ids::StepId;

    use super::*;

    fn offered(verb: &str, rest: &str) -> AvailableRunCommandView {
        let command = format!("baton {verb} pom-17{rest} --reason …");
        AvailableRunCommandView {
            verb: verb.into(),
            step: None,
            host: None,
            says: "…".into(),
            command,
            role: "operator".into(),
            refused: None,
        }
    }

    #[test]
    fn run_control_command_round_trips_through_html_button_value() {
        let run: RunId = "pom-17".parse().unwrap();
        let step = Some(StepId("5[a&b=c]".into()));
        let skip = AvailableRunCommandView { step, host: Some("db1".parse().unwrap()), ..offered("skip", "") };
        let run_command = RunControlCommand::from_offered(&skip, &run).unwrap();
        assert_eq!(RunControlCommand::decode(&run_command.encode()), run_command);
        let request = run_command.build_request(&run, "page", " done by hand ");
        let actual = [&request.run, &request.verb, &request.step, &request.host, &request.reason].map(String::as_str);
        assert_eq!(actual, ["pom-17", "skip", "5[a&b=c]", "db1", "done by hand"]);
        assert!(
            run_command.is_irreversible()
                && !RunControlCommand::from_offered(&offered("retry", ""), &run).unwrap().is_irreversible()
        );
    }

    #[test]
    fn safety_check_name_is_parsed_from_cli_override_command() {
        let run = "pom-17".parse().unwrap();
        for (typed, guard) in [(" lease", "lease"), (" 'it'\\''s open'", "it's open")] {
            assert_eq!(RunControlCommand::from_offered(&offered("override", typed), &run).unwrap().guard, guard);
        }
        assert_eq!(RunControlCommand::from_offered(&offered("override", ""), &run), None);
    }

    #[test]
    fn double_click_reuses_same_request_id() {
        let run: RunId = "pom-17".parse().unwrap();
        let [retry, abort] =
            ["retry", "abort"].map(|verb| RunControlCommand { verb: verb.into(), ..RunControlCommand::default() });
        let id = |run_command: &RunControlCommand, page: &str, reason: &str| {
            run_command.build_request(&run, page, reason).request_id
        };
        assert_eq!(id(&retry, "a", ""), id(&retry, "a", "again"));
        assert_ne!(id(&retry, "a", ""), id(&retry, "b", ""));
        assert_ne!(id(&retry, "a", ""), id(&abort, "a", ""));
        assert_eq!(id(&retry, "a", "").len(), 32);
    }

    #[test]
    fn skip_that_can_lose_data_gets_no_button() {
        let skip = offered("skip", " 2 --accept-data-loss");
        assert_eq!(RunControlCommand::from_offered(&skip, &"pom-17".parse().unwrap()), None);
    }
}
