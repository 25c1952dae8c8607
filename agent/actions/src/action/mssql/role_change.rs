//! Sends a change of role and follows it until every replica shows it. Planned and forced failover share this; they
//! differ only in the statement and in when it may be sent.
//!
//! The replicas' states, read while the statement runs and after it, decide whether it worked. The statement's own
//! answer only decides whether it may be sent again.

use std::time::Duration;

use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::{
    decide::{After, Start, Way, after},
    replica_sessions::ReplicaSessions,
    send::{Answer, Unknown, alter, answer, next_look, send},
    state::GroupState,
};
use crate::action::{Context, Failure};

/// After an unclear answer, the change counts as "did not happen" when nothing has changed for this long.
const SETTLED: Duration = Duration::from_secs(5);
/// An accepted statement counts as lost when nothing has changed for this long: its instance ended before the effect.
const LOST: Duration = Duration::from_secs(20);

/// The wanted change, and the statement for it.
pub struct RoleChange<'a> {
    pub group: &'a str,
    pub start: Start,
    /// The statement's keyword: `FAILOVER` or the forced one.
    pub words: &'static str,
    /// Decides whether the statement may be sent. It is asked again before every repetition.
    pub verdict: fn(&GroupState) -> Result<Way, Fault>,
}

enum Seen {
    There(GroupState, String),
    Untouched,
}

impl RoleChange<'_> {
    /// Sends the statement until the target is primary and every replica agrees. It is repeated only if it certainly
    /// had no effect.
    pub async fn run(
        &self,
        sessions: &mut ReplicaSessions,
        context: &Context,
    ) -> Result<(GroupState, String), Failure> {
        let target = sessions.own().clone();
        let sql = alter(self.group, self.words);
        let mut noted = String::new();
        let mut unknown = Unknown::default();
        loop {
            let mut sending = Box::pin(send(&target, &sql, context));
            let mut said: Option<Answer> = None;
            let mut untouched: Option<Instant> = None;
            loop {
                // The replicas are read while the statement runs, because one of them may be slow.
                let looking = async {
                    next_look(context).await;
                    self.seen(sessions, context, &mut noted).await
                };
                let mut looking = Box::pin(looking);
                let seen = loop {
                    tokio::select! {
                        biased;
                        answered = &mut sending, if said.is_none() => {
                            unknown.hear(&answered);
                            said = Some(answer(&answered));
                            untouched = None;
                        }
                        seen = &mut looking => break Some(seen),
                        () = context.cancelled() => break None,
                    }
                };
                drop(looking);
                let Some(seen) = seen else { return Err(self.not_seen(&noted, said)) };
                match seen {
                    Some(Seen::There(state, note)) => return Ok((state, note)),
                    Some(Seen::Untouched) => match &said {
                        // The statement was refused and nothing has changed, so the failure is certain.
                        Some(Answer::Refused(fault)) => return Err(Failure::Failed(fault.clone())),
                        Some(answer @ (Answer::Perhaps(_) | Answer::Accepted)) => {
                            let (settled, words) = match answer {
                                Answer::Perhaps(fault) => (SETTLED, fault.message.as_str()),
                                _ => (LOST, "it was accepted, and nothing came of it"),
                            };
                            if untouched.get_or_insert_with(Instant::now).elapsed() > settled {
                                untouched = None;
                                if let (Answer::Perhaps(fault), true) = (answer, unknown.is_final()) {
                                    return Err(Failure::Failed(fault.clone()));
                                }
                                match (self.verdict)(&sessions.look().await?)? {
                                    Way::Ready(_) => {
                                        context.progress(format!("{words}; everything is as it was: sent again"), None);
                                        break;
                                    }
                                    Way::Behind(fault) | Way::NotReady(fault) => context.progress(fault.message, None),
                                    Way::There(_) | Way::Between(_) => {}
                                }
                            }
                        }
                        Some(Answer::Awaited) | None => {}
                    },
                    None => untouched = None,
                }
            }
        }
    }

    /// Only follows a change that an operator or an earlier process started. Returns `None` if nothing is changing.
    pub async fn watch(
        &self,
        sessions: &mut ReplicaSessions,
        context: &Context,
    ) -> Result<Option<(GroupState, String)>, Failure> {
        let mut noted = String::new();
        let mut untouched: Option<Instant> = None;
        loop {
            let seen = tokio::select! {
                seen = self.seen(sessions, context, &mut noted) => seen,
                () = context.cancelled() => return Err(self.not_seen(&noted, None)),
            };
            match seen {
                Some(Seen::There(state, note)) => return Ok(Some((state, note))),
                Some(Seen::Untouched) if untouched.get_or_insert_with(Instant::now).elapsed() > SETTLED => {
                    return Ok(None);
                }
                Some(Seen::Untouched) => {}
                None => untouched = None,
            }
            if !next_look(context).await {
                return Err(self.not_seen(&noted, None));
            }
        }
    }

    async fn seen(&self, sessions: &mut ReplicaSessions, context: &Context, noted: &mut String) -> Option<Seen> {
        let state = sessions.glance().await;
        let old = self.start.from.as_deref();
        match after(&state, &self.start.target, old) {
            After::There(note) => Some(Seen::There(state, note)),
            After::Untouched(note) => {
                *noted = note;
                Some(Seen::Untouched)
            }
            After::Coming(note) => {
                if *noted != note {
                    context.progress(&note, None);
                    *noted = note;
                }
                None
            }
        }
    }

    /// The task ended before every replica showed the change. The error reports the last state and concludes nothing.
    fn not_seen(&self, last: &str, said: Option<Answer>) -> Failure {
        let words = match said {
            Some(Answer::Perhaps(fault) | Answer::Refused(fault)) => {
                format!(" The instance had said: {}", fault.message)
            }
            Some(Answer::Accepted | Answer::Awaited) | None => String::new(),
        };
        let message = format!(
            "{}: {} was not seen as primary by every replica before the end of the step: {last}.{words}",
            self.group, self.start.target,
        );
        Failure::Unclear(Fault::new(
            "BTN-0635",
            message,
            "See mssql.ag.role for each one's word; retry looks first and sends nothing that has happened.",
        ))
    }
}
