//! A button on a run's page becomes a command for that run.

use std::collections::HashMap;

use baton_model::{digest::Digest, ids::RunId, view::WordView};
use baton_proto::v1::ActRequest;

/// The fields of a form or of a query. If a name occurs twice, its last value counts.
pub fn fields(form: &[u8]) -> HashMap<String, String> {
    form_urlencoded::parse(form).into_owned().collect()
}

/// A command, as its button carries it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Word {
    pub verb: String,
    pub step: String,
    pub host: String,
    pub guard: String,
}

impl Word {
    /// A command that the run takes now. None if it is unclear which guard it overrides; it can still be typed.
    pub fn of(offered: &WordView, run: &RunId) -> Option<Self> {
        let is_override = offered.verb == "override";
        Some(Self {
            verb: offered.verb.clone(),
            step: offered.step.as_ref().map(ToString::to_string).unwrap_or_default(),
            host: offered.host.as_ref().map(ToString::to_string).unwrap_or_default(),
            guard: if is_override { guard(&offered.command, run)? } else { String::new() },
        })
    }

    pub fn read(carried: &str) -> Self {
        let mut fields = fields(carried.as_bytes());
        let mut field = |name: &str| fields.remove(name).unwrap_or_default();
        Self { verb: field("verb"), step: field("step"), host: field("host"), guard: field("guard") }
    }

    pub fn carried(&self) -> String {
        let mut text = form_urlencoded::Serializer::new(String::new());
        text.append_pair("verb", &self.verb).append_pair("step", &self.step);
        text.append_pair("host", &self.host).append_pair("guard", &self.guard);
        text.finish()
    }

    /// Whether it cannot be taken back, and so needs a confirmation.
    pub fn is_final(&self) -> bool {
        matches!(self.verb.as_str(), "skip" | "abort" | "override")
    }

    /// `page` is the name of the page with the button. Pressed twice there, it makes one request, which is done once.
    pub fn request(&self, run: &RunId, page: &str, reason: &str) -> ActRequest {
        let Digest(mut request_id) = Digest::of_bytes(format!("{page} {run} {}", self.carried()).as_bytes());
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

/// The guard of an override. Only the typed command has it, between the run and the reason, quoted for a shell.
fn guard(command: &str, run: &RunId) -> Option<String> {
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

    fn offered(verb: &str, rest: &str) -> WordView {
        let command = format!("baton {verb} pom-17{rest} --reason …");
        WordView {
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
    fn a_word_comes_back_from_its_button_as_it_was_offered() {
        let run: RunId = "pom-17".parse().unwrap();
        let step = Some(StepId("5[a&b=c]".into()));
        let skip = WordView { step, host: Some("db1".parse().unwrap()), ..offered("skip", "") };
        let word = Word::of(&skip, &run).unwrap();
        assert_eq!(Word::read(&word.carried()), word);
        let request = word.request(&run, "page", " done by hand ");
        let said = [&request.run, &request.verb, &request.step, &request.host, &request.reason].map(String::as_str);
        assert_eq!(said, ["pom-17", "skip", "5[a&b=c]", "db1", "done by hand"]);
        assert!(word.is_final() && !Word::of(&offered("retry", ""), &run).unwrap().is_final());
    }

    #[test]
    fn an_override_lifts_the_guard_that_its_command_names() {
        let run = "pom-17".parse().unwrap();
        for (typed, guard) in [(" lease", "lease"), (" 'it'\\''s open'", "it's open")] {
            assert_eq!(Word::of(&offered("override", typed), &run).unwrap().guard, guard);
        }
        assert_eq!(Word::of(&offered("override", ""), &run), None);
    }

    #[test]
    fn what_is_pressed_twice_on_a_page_is_one_request() {
        let run = "pom-17".parse().unwrap();
        let [retry, abort] = ["retry", "abort"].map(|verb| Word { verb: verb.into(), ..Word::default() });
        let id = |word: &Word, page: &str, reason: &str| word.request(&run, page, reason).request_id;
        assert_eq!(id(&retry, "a", ""), id(&retry, "a", "again"));
        assert_ne!(id(&retry, "a", ""), id(&retry, "b", ""));
        assert_ne!(id(&retry, "a", ""), id(&abort, "a", ""));
        assert_eq!(id(&retry, "a", "").len(), 32);
    }
}
