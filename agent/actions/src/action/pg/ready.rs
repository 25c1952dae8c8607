//! `pg.ready`: checks whether a standby could take over now, and lists every reason against it at
//! once.

use async_trait::async_trait;
use baton_model::{
    action::pg::Ready,
    outcome::{Fault, Observation},
    size::Size,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    LOOK_EVERY, Proof,
    conflict::{CONFLICT_THRESHOLD, RecoveryConflict, current_conflict, lasting_conflict},
    login::{name_in, standby_name},
    proof::Standby,
    refused, session, slots,
    state::{Following, following, following_for_sure},
};
use crate::{
    action::{Context, Effect, Failure, Pauses, Perform},
    host::{
        blocking::{self, Call},
        postgres::Session,
        postmaster::{Look, Mode, Server},
        room::Disk,
    },
};

/// Free disk space for a promotion: it writes a new log segment at once, and clients go on writing.
const ROOM: Size = Size(64 << 20);

/// The reasons against a takeover, and whether they pass by waiting.
struct Found {
    now: Following,
    against: Vec<String>,
    /// It only lacks log that it is still receiving or replaying.
    is_coming: bool,
    /// `None` if it does not run.
    session: Option<Session>,
}

/// The standby's identity, as its primary knows it. Patroni and many people write the connection string into
/// `postgresql.conf` or a file that it includes, and only the server itself knows all of those.
pub(super) async fn standby(server: &Server, look: &Look, session: &Session) -> Result<Standby, Fault> {
    let conninfo = match server.written("primary_conninfo") {
        Some(conninfo) => conninfo,
        None => {
            let row = session.row("SELECT current_setting('primary_conninfo')", &[]).await;
            row.map_err(|error| refused(&error))?.get(0)
        }
    };
    let (system, timeline) = (look.control.system, server.timeline(&look.control));
    let name = match name_in(&conninfo) {
        Some(name) => name,
        None => {
            let row = session.row("SELECT current_setting('cluster_name')", &[]).await;
            standby_name(&conninfo, row.map_err(|error| refused(&error))?.get(0))
        }
    };
    Ok(Standby { system, timeline, name: Some(name) })
}

fn describe_conflict(conflict: RecoveryConflict) -> String {
    let remedy = conflict.pid().map(|pid| format!(". To end that session: SELECT pg_terminate_backend({pid})"));
    format!("its WAL replay is blocked by {conflict}{}", remedy.unwrap_or_default())
}

/// `is_slow`: the proof is overdue. Only then is the cause looked for, because clients wait for each query.
async fn look(ready: &Ready, is_slow: bool, context: &Context) -> Result<Found, Fault> {
    let server = Server::find(&ready.server, context.patience()).await?;
    let look = server.look(context.patience()).await?;
    if look.mode() != Mode::Follows {
        let against = vec![format!("it is no standby that runs: {}", look.told())];
        return Ok(Found { now: Following::default(), against, is_coming: false, session: None });
    }
    let session = session(&server, &look, context).await?;
    // With a proof it need not stream, and clients are waiting.
    let now = match ready.proof {
        Some(_) => following(&session).await?,
        None => following_for_sure(&session).await?,
    };
    let row = session.row("SELECT current_setting('wal_level'), current_setting('max_wal_senders')::int4", &[]).await;
    let row = row.map_err(|error| refused(&error))?;
    let (level, senders): (String, i32) = (row.get(0), row.get(1));
    let place = server.data.join("pg_wal");
    let disk = blocking::ask(context.patience(), move |call: &Call| Disk::of(&place, call)).await?;
    let free = disk.map_or(0, |disk| disk.free_bytes);
    let mut against = Vec::new();
    if now.is_paused {
        // To resume one that has paused by itself would end it, or make it a primary.
        against.push(
            "its replay is paused, and its log says why. Only if a person did that: SELECT pg_wal_replay_resume()"
                .to_owned(),
        );
    }
    if now.delay_ms > 0 {
        against.push(format!("it replays {} ms late on purpose (recovery_min_apply_delay)", now.delay_ms));
    }
    if level == "minimal" || senders == 0 {
        against.push(format!("nobody could follow it: wal_level is {level}, max_wal_senders is {senders}"));
    }
    if free < ROOM.0 {
        against.push(format!("its disk has {} free, and {} are needed", Size(free).rough(), ROOM.rough()));
    }
    let is_sound = against.is_empty();
    let mut may_come = ready.proof.is_some();
    match &ready.proof {
        Some(told) => {
            let proof = Proof::of(told, &standby(&server, &look, &session).await?)?;
            if !proof.is_met(now.replayed) {
                against.push(format!("{}, and it has replayed {}", proof.told(), now.replayed));
                may_come = may_still_come(told, &proof, &now);
                if is_slow {
                    against.extend(current_conflict(&session).await?.map(describe_conflict));
                }
            }
        }
        None if now.upstream.is_none() => against.push("it streams from nobody".to_owned()),
        None => {
            let end = now.heard.unwrap_or(now.replayed);
            if end < now.replayed {
                against
                    .push(format!("it has its own log up to {}, and that of its upstream ends at {end}", now.replayed));
            }
            let behind = end.0.saturating_sub(now.replayed.0);
            if behind > ready.lag.0 {
                against.push(format!("it is {} behind, and may be {}", Size(behind).rough(), ready.lag.rough()));
            }
            against.extend(lasting_conflict(&session).await?.map(describe_conflict));
        }
    }
    Ok(Found { now, is_coming: is_sound && !against.is_empty() && may_come, against, session: Some(session) })
}

/// Whether the standby gets what it lacks if it is given time. A server that has died, and whose log was only read,
/// sends nothing more: the standby only replays what it has received already. Until it has written the last of that to
/// its disk, it counts as streaming.
fn may_still_come(told: &Value, proof: &Proof, now: &Following) -> bool {
    told["role"] != "dead" || now.upstream.is_some() || proof.is_met(now.received)
}

#[async_trait]
impl Perform for Ready {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let found = look(self, false, context).await?;
        // Only here: the step itself is waited for by clients.
        let slots = match &found.session {
            Some(session) => slots::all_told(self.server.name(), session).await,
            None => String::new(),
        };
        Ok(match found.against.is_empty() {
            true => Observation::InPlace { note: format!("it could take over at {}{slots}", found.now.replayed) },
            false => {
                Observation::Differs { change: format!("a standby that can take over: {}", found.against.join("; ")) }
            }
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let (begun, mut pauses) = (Instant::now(), Pauses::up_to(LOOK_EVERY));
        let mut found = look(self, false, context).await?;
        while found.is_coming && pauses.pause(context).await {
            found = match look(self, begun.elapsed() >= CONFLICT_THRESHOLD, context).await {
                // The time has run out in the middle of a look. What it lacks says more than that.
                Err(_) if context.is_overdue() => break,
                next => next?,
            };
        }
        if !found.against.is_empty() {
            let message = format!("{} cannot take over: {}", self.server.name(), found.against.join("; "));
            return Err(Fault::new("BTN-0835", message, "Put that right, then retry the step.").into());
        }
        let summary = format!("it could take over at {}", found.now.replayed);
        Ok(Effect { summary, data: json!({ "wal": found.now.replayed.0 }), changed: Some(false) })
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
    use super::*;
    use crate::host::postmaster::Lsn;

    #[test]
    fn nothing_more_is_waited_for_from_a_server_that_has_died() {
        let waits_for = |role: &str, received: u64, upstream: Option<&str>| {
            let now =
                Following { received: Lsn(received), upstream: upstream.map(str::to_owned), ..Following::default() };
            may_still_come(&json!({ "role": role, "wal": 100 }), &Proof::End(Lsn(100)), &now)
        };
        let waits = |role: &str, received: u64| waits_for(role, received, None);
        assert!(!waits("dead", 99));
        assert!(waits_for("dead", 99, Some("10.0.0.11:5432")), "a slow disk has not taken the last part yet");
        assert!(waits("dead", 100), "it has all of it, and replays it");
        assert!(waits("stopped", 99) && waits("standby", 99));
    }
}
