//! `exec.check`: runs a program that only looks, and compares its output with an expectation. `wait.until` does the
//! same repeatedly. It has no effect on the host, so dry runs and prechecks run it too.

use async_trait::async_trait;
use baton_model::{
    action::exec::Check,
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};

use super::{check_argv, expectation::Expectation};
use crate::{
    action::{Context, Effect, Failure, Perform},
    host::program::{Capture, Ended, Program, ProgramError, line},
};

/// How much of the output is registered, measured as JSON. A task's data then stays below its limit.
const REGISTERED_BYTES_MAX: usize = 8 * 1024;

/// A program to run, with the expected answer.
pub struct Question {
    check: Check,
    expect: Option<Expectation>,
}

/// The answer in words.
pub enum Said {
    /// As expected. `data` is for later steps.
    Expected {
        seen: String,
        data: Value,
    },
    Otherwise(String),
    /// The program could not be run: it or one of its secrets is missing.
    Unasked(Fault),
}

impl Question {
    /// Fails if the parameters make no sense. `whose` is the action's name.
    pub fn new(whose: &str, check: Check) -> Result<Self, Fault> {
        check_argv(whose, &check.argv)?;
        let read = |text: &str| Expectation::parse(&format!("expect of {whose}"), text);
        let expect = check.expect.as_deref().map(read).transpose()?;
        Ok(Self { check, expect })
    }

    /// The command line, for a person.
    pub fn described(&self) -> String {
        line::short(&self.check.argv)
    }

    /// Runs the program once, until it ends or the task does.
    pub async fn ask(&self, context: &Context) -> Said {
        let program = match self.program(context).await {
            Ok(program) => program,
            Err(fault) => return Said::Unasked(fault),
        };
        match program.run(context).await {
            Ok(ended) => self.judge(&ended, context),
            Err(ProgramError::Ended(fault)) if context.is_overdue() => Said::Otherwise(fault.to_string()),
            Err(error) => Said::Unasked(error.fault()),
        }
    }

    async fn program(&self, context: &Context) -> Result<Program, Fault> {
        let mut program = Program::from_command(&self.check.command(), context).await?;
        if let Some(text) = &self.check.stdin {
            program.stdin = Some(context.resolve(text).await?);
        }
        program.capture = Capture::Answer;
        Ok(program)
    }

    fn judge(&self, ended: &Ended, context: &Context) -> Said {
        let seen = format!("{}: {}{}", self.described(), ended.how(), ended.quoted(context));
        match self.wrong(ended, context) {
            Some(wrong) => Said::Otherwise(format!("{seen}{wrong}")),
            None => Said::Expected { seen, data: registered(ended, context) },
        }
    }

    /// Why the answer is not as expected, to be appended to the answer; `None` if it is.
    fn wrong(&self, ended: &Ended, context: &Context) -> Option<String> {
        let Some((expect, code)) = self.expect.as_ref().zip(ended.code()) else {
            return (!ended.is_success()).then(String::new);
        };
        if !ended.is_success() && !expect.reads_code() {
            return Some(String::new());
        }
        expect.wrong(ended, code, context)
    }
}

fn registered(ended: &Ended, context: &Context) -> Value {
    let output = String::from_utf8_lossy(&ended.stdout);
    // Secrets are replaced first, because one that is cut in two would not be found.
    let clean = context.redact(output.trim());
    let kept = beginning(&clean, REGISTERED_BYTES_MAX);
    json!({ "exit_code": ended.code(), "output": kept, "left_out": clean.len() - kept.len() })
}

/// The longest beginning of the text that fits into this many bytes of JSON.
fn beginning(text: &str, bytes_max: usize) -> &str {
    let mut room = bytes_max;
    let fits = |(_, character): &(usize, char)| {
        let bytes = match character {
            '"' | '\\' | '\n' | '\r' | '\t' => 2,
            character if character.is_ascii_control() => 6,
            character => character.len_utf8(),
        };
        let left = room.checked_sub(bytes);
        room = left.unwrap_or(0);
        left.is_some()
    };
    let end = text.char_indices().skip_while(fits).map(|(at, _)| at).next();
    &text[..end.unwrap_or(text.len())]
}

/// Creates the action from its parameters, or returns what is wrong with them.
pub fn bind(check: &Check) -> Result<Box<dyn Perform>, Fault> {
    Ok(Box::new(Question::new("exec.check", check.clone())?))
}

#[async_trait]
impl Perform for Question {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        Ok(match self.ask(context).await {
            Said::Expected { seen, .. } => Observation::InPlace { note: seen },
            Said::Otherwise(seen) => Observation::Differs { change: seen },
            Said::Unasked(fault) => Observation::CannotTell { why: fault.to_string() },
        })
    }

    fn program_path(&self) -> Option<&str> {
        self.check.argv.first().map(String::as_str)
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        match self.ask(context).await {
            Said::Expected { seen, data } => Ok(Effect { summary: seen, data, changed: Some(false) }),
            Said::Otherwise(seen) => {
                let remedy = "Put right what it says, or what the step expects; then retry the step.";
                Err(Fault::new("BTN-0555", seen, remedy).into())
            }
            Said::Unasked(fault) => Err(fault.into()),
        }
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn only_observes(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::action::trial::{Trial, action};

    const LONG: Duration = Duration::from_secs(20);

    async fn asked(trial: &Trial, script: &str, more: Value) -> Result<Effect, Fault> {
        let mut params = json!({ "argv": ["/bin/bash", "-c", script] });
        params.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
        match action("exec.check", params).act(&trial.context("1", LONG)).await {
            Ok(effect) => Ok(effect),
            Err(Failure::Failed(fault) | Failure::Unclear(fault)) => Err(fault),
        }
    }

    #[tokio::test]
    async fn what_a_program_says_is_held_against_what_is_expected() {
        let trial = Trial::new();
        for (script, expect, wrong) in [
            ("exit 0", None, None),
            ("echo ERR no replica is online; exit 3", None, Some("exit code 3, \"ERR no replica is online\"")),
            ("echo '  7 '", Some("int(output) < 10"), None),
            ("printf 'role:master\\r\\nlag:0\\r\\n'", Some("'role:master' in lines && size(lines) == 2"), None),
            ("echo role:slave", Some("output == 'role:master'"), Some("which is not output == 'role:master'")),
            // The client could not connect, so it has asked nothing.
            (
                "echo refused >&2; echo '  ^' >&2; exit 1",
                Some("!output.contains('ERR')"),
                Some("exit code 1, \"refused\" on standard error"),
            ),
            ("echo ready; echo old >&2", Some("output == 'set'"), Some("exit code 0, \"ready\", which is not output")),
            ("echo refused >&2; exit 1", Some("exit_code == 1 && stderr == 'refused' && output == ''"), None),
            ("exit 1", Some("exit_code == 1"), None),
            ("exit 0", Some("lines[0] == 'x'"), Some("has no value")),
            ("kill -9 $$", Some("exit_code != 1"), Some("signal 9")),
        ] {
            let more = expect.map_or_else(|| json!({}), |expect| json!({ "expect": expect }));
            match (asked(&trial, script, more).await, wrong) {
                (Ok(effect), None) => assert_eq!(effect.changed, Some(false), "{script}"),
                (Err(fault), Some(wrong)) => {
                    assert!(fault.code == "BTN-0555" && fault.message.contains(wrong), "{script}: {fault}");
                }
                (told, _) => panic!("{script}: {told:?}"),
            }
        }
    }

    #[tokio::test]
    async fn it_takes_what_exec_run_takes_and_registers_what_it_said_without_secrets() {
        let mut trial = Trial::new();
        trial.secrets.insert("db".into(), "hunter2".into());
        let secret = json!({ "pieces": [{ "secret": "db" }] });
        let more = json!({
            "environment": { "PASSWORD": secret }, "stdin": secret, "directory": "/usr",
            "expect": "lines[0] == 'hunter2 /usr' && lines[1] == 'hunter2'",
        });
        let effect = asked(&trial, "echo \"$PASSWORD $PWD\"; cat", more).await.expect("as expected");
        let data = json!({ "exit_code": 0, "output": "[secret db] /usr\n[secret db]", "left_out": 0 });
        assert_eq!(effect.data, data);
        assert!(!effect.summary.contains("hunter2"), "{}", effect.summary);

        let much = asked(&trial, "head -c 100000 /dev/zero | tr '\\0' '\"'", json!({})).await.expect("it ended well");
        assert_eq!(much.data["left_out"], 100_000 - REGISTERED_BYTES_MAX / 2);
        assert!(much.data.to_string().len() < baton_model::outcome::DATA_BYTES_MAX);
    }

    /// This also holds for the program of a wait.
    #[tokio::test]
    async fn a_program_that_only_looks_is_asked_as_the_step_says() {
        let trial = Trial::new();
        // Only root can run programs as another user.
        let user = rustix::process::geteuid().is_root().then_some("nobody");
        let uid = match user {
            Some(name) => crate::host::users::by_name(name).expect("every system has nobody").uid,
            None => rustix::process::geteuid().as_raw(),
        };
        let params = json!({
            "argv": ["/bin/sh", "-c", "echo \"$MARK $PWD $(id -u)\"; cat"],
            "environment": { "MARK": "set" }, "directory": "/usr", "stdin": "given", "user": user,
            "expect": format!("lines[0] == 'set /usr {uid}' && lines[1] == 'given'"),
        });
        for name in ["exec.check", "wait.until"] {
            let asked = action(name, params.clone()).act(&trial.context("1", LONG)).await;
            assert!(asked.is_ok(), "{name}: {asked:?}");
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused_before_anything_is_run() {
        for (params, code) in [
            (json!({ "argv": ["ask"] }), "BTN-0531"),
            (json!({ "argv": ["/bin/ask"], "expect": "output ==" }), "BTN-0556"),
        ] {
            for name in ["exec.check", "wait.until"] {
                let parsed = baton_model::action::Action::parse(name, &params).expect("parameters");
                assert_eq!(crate::action::bind(&parsed).err().expect("refused").code, code, "{name}");
            }
        }
    }
}
