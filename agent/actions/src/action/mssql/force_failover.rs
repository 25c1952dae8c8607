//! `mssql.ag.force_failover`: makes the instance primary even if it lacks data.
//!
//! This is the only place that can send the forced statement. It needs an operator's acceptance for this run, and is
//! refused if a planned failover can work or the old primary is known to serve. In a group without a cluster it is the
//! only way to move the role. There, a primary that answers is demoted first, and nothing is lost.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::mssql::AgForceFailover,
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    commits::{held_up, release},
    decide::{Way, forced, gives_way, own},
    demotion::{demote, follow},
    replica_sessions::ReplicaSessions,
    role_change::RoleChange,
    send::next_look,
    state::{GroupState, Replica},
};
use crate::action::{Context, Effect, Failure, Perform};

const WORDS: &str = "FORCE_FAILOVER_ALLOW_DATA_LOSS";
/// After its primary has died, a secondary reports CONNECTED until its session times out, by default for 10 s.
const LAST_CONTACT: Duration = Duration::from_secs(15);

#[async_trait]
impl Perform for AgForceFailover {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let mut sessions = ReplicaSessions::new(&self.group, &self.connection, &self.replicas, context).await?;
        let state = sessions.look().await?;
        if let Some(old) = gives_way(&state) {
            let change = format!(
                "{}: {} is demoted, then {} made primary; nothing is lost",
                self.group,
                old.name,
                own(&state)?.name
            );
            return Ok(Observation::Differs { change });
        }
        Ok(match forced(&state)? {
            Way::There(note) => match state.primary().and_then(held_up) {
                None => Observation::InPlace { note },
                Some(required) => Observation::Differs {
                    change: format!(
                        "{note}, and its commits no longer wait for {required} synchronized secondaries, which are not there"
                    ),
                },
            },
            Way::Between(why) => Observation::CannotTell { why: format!("a change of role is under way: {why}") },
            Way::Ready(start) => Observation::Differs {
                change: format!(
                    "{}: {} is made primary by force; what it lacks is lost, and the other copies are suspended{}",
                    self.group,
                    start.target,
                    pending(&state)
                ),
            },
            Way::Behind(fault) | Way::NotReady(fault) => {
                Observation::Differs { change: format!("a forced failover; refused as it is now: {}", fault.message) }
            }
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let mut sessions = ReplicaSessions::new(&self.group, &self.connection, &self.replicas, context).await?;
        let mut patience = Instant::now() + LAST_CONTACT;
        // Whether the demotion made commits wait for a secondary, rather than the group's own setting.
        let mut made_wait = false;
        loop {
            let state = sessions.look().await?;
            if let Some(old) = gives_way(&state) {
                self.accepted()?;
                made_wait |= !demote(&self.group, &old.name, &mut sessions, context).await?;
                patience = Instant::now() + LAST_CONTACT;
                continue;
            }
            let start = match forced(&state)? {
                Way::There(note) if state.primary().and_then(held_up).is_none() => {
                    return Ok(Effect { changed: Some(false), ..done(&state, note, Value::Null, None) });
                }
                Way::There(note) => {
                    self.accepted()?;
                    let released = settle(&self.group, &mut sessions, context).await?;
                    return Ok(done(&sessions.glance().await, note, Value::Null, released));
                }
                Way::Behind(fault) | Way::NotReady(fault) => {
                    if Instant::now() >= patience || !next_look(context).await {
                        return Err(fault.into());
                    }
                    context.progress(fault.message, None);
                    continue;
                }
                Way::Between(_) => {
                    let watching = super::watching(&self.group, &state, WORDS, forced);
                    let Some((_, note)) = watching.watch(&mut sessions, context).await? else { continue };
                    let released = settle(&self.group, &mut sessions, context).await?;
                    return Ok(done(&sessions.glance().await, note, Value::Null, released));
                }
                Way::Ready(start) => start,
            };
            self.accepted()?;
            context.output().line(format!("{}{}", state.sentence(), pending(&state)));
            let had = state.of(&start.target).map(had).unwrap_or_default();
            let role_change = RoleChange { group: &self.group, start, words: WORDS, verdict: forced };
            let (_, note) = role_change.run(&mut sessions, context).await?;
            let released = settle(&self.group, &mut sessions, context).await?;
            // Read again, because only now the new primary knows which copies the failover has suspended.
            return Ok(done(&sessions.glance().await, note, had, released.filter(|_| !made_wait)));
        }
    }

    async fn found(&self, context: &Context) -> Result<Value, Fault> {
        let mut sessions = ReplicaSessions::new(&self.group, &self.connection, &self.replicas, context).await?;
        let state = sessions.look().await?;
        Ok(done(&state, String::new(), Value::Null, None).data)
    }

    fn repeatable(&self) -> bool {
        true
    }

    /// It reads every replica first, and sends nothing that has happened, is under way, or is no longer allowed.
    fn repeatable_blind(&self) -> bool {
        true
    }
}

/// The last steps, once the new primary is open: its commits wait for nobody, and an old primary that was taken offline
/// follows it. Returns the number of secondaries that commits waited for.
async fn settle(group: &str, sessions: &mut ReplicaSessions, context: &Context) -> Result<Option<i64>, Failure> {
    let released = release(group, sessions, context).await?;
    follow(group, sessions, context).await;
    Ok(released)
}

trait Accepted {
    fn accepted(&self) -> Result<(), Fault>;
}

impl Accepted for AgForceFailover {
    fn accepted(&self) -> Result<(), Fault> {
        if self.accept_data_loss {
            return Ok(());
        }
        let message = format!("{}: nobody accepted for this run that data may be lost; nothing was sent", self.group);
        Err(Fault::new(
            "BTN-0637",
            message,
            "Read the data-loss bill in the plan; then start the run with --accept-data-loss and the group's name.",
        ))
    }
}

/// Copies that have not been opened since their instance started. Whether their files are intact shows only when the
/// replica gets a role.
fn pending(state: &GroupState) -> String {
    let copies = own(state).ok().into_iter().flat_map(Replica::own_copies);
    let names: Vec<&str> = copies.filter(|copy| copy.is_pending()).map(|copy| copy.database.as_str()).collect();
    match names.is_empty() {
        true => String::new(),
        false => format!("; {} wait for a role to be opened (RECOVERY_PENDING)", names.join(", ")),
    }
}

/// What the target had when it was forced. This record outlives the run.
fn had(replica: &Replica) -> Value {
    let entries = replica.own_copies().map(|copy| {
        let lsn = |lsn: Option<u128>| lsn.map(|lsn| lsn.to_string());
        (
            copy.database.clone(),
            json!({
                "last_hardened_lsn": lsn(copy.hardened),
                "end_of_log_lsn": lsn(copy.end_of_log),
                "last_commit_time": copy.last_commit,
                "synchronization_state": copy.movement.map(super::state::Movement::word),
                "suspended": copy.suspended,
                "suspend_reason": copy.reason,
            }),
        )
    });
    Value::Object(entries.collect())
}

/// `released` is the number of secondaries that commits waited for until now.
fn done(state: &GroupState, note: String, had: Value, released: Option<i64>) -> Effect {
    let suspended = state.paused_json();
    let count = suspended.as_array().map_or(0, Vec::len);
    let silent = state.told.len() - state.said().count();
    let mut summary = format!("{note} ({}); {count} copies are suspended until they are resumed", state.sentence());
    if silent > 0 {
        summary.push_str("; an instance that cannot be asked will have its copies suspended when it is back");
    }
    if let Some(required) = released {
        summary.push_str(&format!(
            "; its commits wait for no secondary any more (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT was {required}: set it again once the others are synchronized)"
        ));
    }
    let data = json!({
        "primary": state.primary().map(|one| &one.name),
        "had": had,
        "suspended": suspended,
        "not_joined": state.primary().into_iter().flat_map(Replica::unjoined).collect::<Vec<_>>(),
        "required_synchronized_secondaries": released,
    });
    Effect { summary, data, changed: None }
}
