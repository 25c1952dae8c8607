//! `wait.tcp`, `wait.http` and `wait.until`: repeat a question until the answer is as wanted. They report progress when
//! the answer changes, and the last answer at the deadline. They change nothing.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::action::wait::{Http, Pause, Probe, Tcp, TcpProbe, Until};
use baton_model::outcome::{Fault, Observation};
use baton_model::time::Span;
use serde_json::Value;

use super::exec::check::{Question as Program, Said};
use super::{Context, Effect, Failure, Perform};

pub mod http;
mod pause;
pub mod probe;

use probe::Answer;

/// The shortest pause between two questions, even if the runbook gives a shorter one.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Creates the actions from their parameters, or returns what is wrong with them.
pub mod bind {
    use super::*;

    pub fn tcp(parameters: &Tcp) -> Result<Box<dyn Perform>, Fault> {
        let target = TcpProbe { host: parameters.host.clone(), port: parameters.port };
        let wish = if parameters.closed { Wish::Closed } else { Wish::Yes };
        Ok(Box::new(Waiting { question: Question::Probe(Probe::Tcp(target), wish), every: parameters.every }))
    }
    pub fn http(parameters: &Http) -> Result<Box<dyn Perform>, Fault> {
        let probe = parameters.probe();
        super::http::check(&probe)?;
        Ok(Box::new(Waiting { question: Question::Probe(Probe::Http(probe), Wish::Yes), every: parameters.every }))
    }
    pub fn until(parameters: &Until) -> Result<Box<dyn Perform>, Fault> {
        let program = Program::new("wait.until", parameters.check())?;
        Ok(Box::new(Waiting { question: Question::Program(Box::new(program)), every: parameters.every }))
    }
    pub fn pause(parameters: &Pause) -> Result<Box<dyn Perform>, Fault> {
        Ok(Box::new(parameters.clone()))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wish {
    Yes,
    /// The port refuses connections. A port that does not answer is no proof: the service may still run.
    Closed,
}

enum Question {
    Probe(Probe, Wish),
    Program(Box<Program>),
}

impl Question {
    fn described(&self) -> String {
        match self {
            Question::Probe(probe, _) => probe::described(probe),
            Question::Program(program) => program.described(),
        }
    }

    /// Asks once. `Ok` has the wanted answer, with data for later steps; `Err` has any other answer.
    async fn ask(&self, context: &Context) -> Result<(String, Value), String> {
        match self {
            Question::Probe(probe, wish) => match (wish, probe::ask(probe, context).await) {
                (Wish::Yes, Answer::Yes(seen)) | (Wish::Closed, Answer::Refused(seen)) => Ok((seen, Value::Null)),
                (_, Answer::Yes(seen) | Answer::Refused(seen) | Answer::NotYet(seen) | Answer::Unasked(seen)) => {
                    Err(seen)
                }
            },
            Question::Program(program) => match program.ask(context).await {
                Said::Expected { seen, data } => Ok((seen, data)),
                Said::Otherwise(seen) => Err(seen),
                Said::Unasked(fault) => Err(fault.to_string()),
            },
        }
    }
}

struct Waiting {
    question: Question,
    every: Span,
}

#[async_trait]
impl Perform for Waiting {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        Ok(match self.question.ask(context).await {
            Ok((seen, _)) => Observation::InPlace { note: seen },
            Err(seen) => Observation::Differs { change: format!("wait: {seen}") },
        })
    }

    fn program_path(&self) -> Option<&str> {
        match &self.question {
            Question::Program(program) => program.program_path(),
            Question::Probe(..) => None,
        }
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let begun = tokio::time::Instant::now();
        let mut last = String::new();
        loop {
            let seen = match self.question.ask(context).await {
                Ok((summary, data)) => return Ok(Effect { summary, data, changed: Some(false) }),
                Err(seen) => seen,
            };
            // An answer that was cut short by the deadline says less than the one before it.
            if last.is_empty() || !context.is_cancelled() {
                if seen != last {
                    context.progress(&seen, None);
                }
                last = seen;
            }
            tokio::select! {
                () = context.cancelled() => break,
                () = tokio::time::sleep(self.every.to_std().max(PAUSE_MIN)) => {}
            }
        }
        let waited = Span(begun.elapsed().as_millis() as u64);
        Err(Failure::Failed(Fault::new(
            "BTN-0541",
            format!("waited {waited} in vain for {}; last seen: {last}.", self.question.described()),
            "Look why it is not so, then retry the step; or give it more time with the step's timeout.",
        )))
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn only_observes(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests;
