//! `pg.state`: the role of a server, and the positions of its log and its standbys.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::pg::{REGISTERED, State},
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{LOOK_EVERY, conflict::lasting_conflict, login::standby_name, refused, session, slots};
use crate::{
    action::{Context, Effect, Failure, Pauses, Perform, sql::holds_over},
    host::{
        postgres::Session,
        postmaster::{Look, Lsn, Mode, Server},
    },
};

/// The state that a standby reports.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Following {
    pub received: Lsn,
    pub replayed: Lsn,
    /// `HOST:PORT` of the upstream while it streams.
    pub upstream: Option<String>,
    /// The pid of the receiving process. One that is about to fail also reports "streaming" for a moment, and is then
    /// replaced by another.
    pub receiver: Option<i32>,
    /// The timeline on which it receives. A standby that has diverged repeatedly receives on its own old timeline, up
    /// to the fork.
    pub timeline: Option<i32>,
    /// The end of the upstream's log, as last reported to the present receiver. `None` until its first message.
    pub heard: Option<Lsn>,
    pub is_paused: bool,
    /// The configured delay of its replay, in milliseconds.
    pub delay_ms: i64,
}

/// An upstream that refuses a standby does so within this time after the login: three round trips on a slow line.
const TO_BE_REFUSED: Duration = Duration::from_millis(500);

/// The receiver is read once, because it may end between two readings. A new one sets both times of its last message to
/// that of its own start, and inherits the end of the upstream's log from the one before.
const FOLLOWING: &str =
    "SELECT coalesce(pg_last_wal_receive_lsn(), '0/0')::text, replayed::text, pg_is_wal_replay_paused(),
    (SELECT setting::int8 FROM pg_settings WHERE name = 'recovery_min_apply_delay'),
    CASE WHEN status = 'streaming' THEN sender_host || ':' || sender_port END,
    CASE WHEN last_msg_receipt_time <> last_msg_send_time THEN latest_end_lsn::text END, pid, received_tli
    FROM coalesce(pg_last_wal_replay_lsn(), '0/0') AS replayed LEFT JOIN pg_stat_wal_receiver ON true";

/// The state at this moment. Whoever decides by its `upstream` needs [`following_for_sure`].
pub(super) async fn following(session: &Session) -> Result<Following, Fault> {
    let row = session.row(FOLLOWING, &[]).await.map_err(|error| refused(&error))?;
    let place = |text: String| text.parse::<Lsn>().unwrap_or_default();
    Ok(Following {
        received: place(row.get(0)),
        replayed: place(row.get(1)),
        is_paused: row.get(2),
        delay_ms: row.get(3),
        upstream: row.get(4),
        heard: row.get::<_, Option<String>>(5).map(place),
        receiver: row.get(6),
        timeline: row.get(7),
    })
}

/// The state, with an `upstream` only if that has accepted the standby. One that is refused, for a slot or a part of the
/// log that is gone, reports "streaming" for a moment of each attempt. So does one that has diverged, while it gets the
/// log up to the fork. An upstream with nothing to send looks the same at first, and so this waits for what comes of it.
pub(super) async fn following_for_sure(session: &Session) -> Result<Following, Fault> {
    let mut now = following(session).await?;
    let (receiver, begun, mut pauses) = (now.receiver, Instant::now(), Pauses::up_to(LOOK_EVERY));
    let is_in_doubt = |now: &Following| now.upstream.is_some() && now.heard.is_none_or(|end| end < now.replayed);
    while is_in_doubt(&now) && begun.elapsed() < TO_BE_REFUSED {
        tokio::time::sleep(pauses.longer()).await;
        now = following(session).await?;
        if now.receiver != receiver {
            now.upstream = None;
        }
    }
    Ok(now)
}

/// How far a standby has replayed its log, and nothing else. Clients wait for a promotion meanwhile, and a new session
/// first reads the catalogue for all that it is asked for.
pub(super) async fn replayed(session: &Session) -> Result<Lsn, Fault> {
    let row = session.row("SELECT coalesce(pg_last_wal_replay_lsn(), '0/0')::text", &[]).await;
    let row = row.map_err(|error| refused(&error))?;
    Ok(row.get::<_, String>(0).parse().unwrap_or_default())
}

/// What the replaying process of a standby waits for; empty while it works, or while it fetches log with
/// `restore_command`.
pub(super) async fn replay_waits_for(session: &Session) -> Result<String, Fault> {
    let question = "SELECT coalesce(max(wait_event), '') FROM pg_stat_activity WHERE backend_type = 'startup'";
    Ok(session.row(question, &[]).await.map_err(|error| refused(&error))?.get(0))
}

/// The state of a standby as its primary reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fed {
    pub name: String,
    pub address: String,
    pub state: String,
    /// `async`, `sync`, `potential` or `quorum`.
    pub sync: String,
    pub flushed: Lsn,
}

const FED: &str =
    "SELECT application_name, coalesce(host(client_addr), 'socket'), coalesce(state, ''), coalesce(sync_state, ''),
    coalesce(flush_lsn, '0/0')::text FROM pg_stat_replication ORDER BY 1, 2";

pub(super) async fn fed(session: &Session) -> Result<Vec<Fed>, Fault> {
    let rows = session.rows(FED, &[]).await.map_err(|error| refused(&error))?;
    let one = |row: &tokio_postgres::Row| Fed {
        name: row.get(0),
        address: row.get(1),
        state: row.get(2),
        sync: row.get(3),
        flushed: row.get::<_, String>(4).parse().unwrap_or_default(),
    };
    Ok(rows.iter().map(one).collect())
}

/// The end of a primary's log. Commits up to here are on the disk and may have been acknowledged.
pub(super) async fn flushed(session: &Session) -> Result<Lsn, Fault> {
    let row = session.row("SELECT pg_current_wal_flush_lsn()::text", &[]).await.map_err(|error| refused(&error))?;
    Ok(row.get::<_, String>(0).parse().unwrap_or_default())
}

/// The time of a replayed commit is by the clock of the primary that made it.
const ROLE: &str = "SELECT pg_is_in_recovery(), current_setting('synchronous_standby_names'),
    floor(extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8,
    current_setting('synchronous_commit'), current_setting('primary_conninfo'), current_setting('cluster_name'),
    (SELECT setting::int8 FROM pg_settings WHERE name = 'recovery_min_apply_delay')";

/// The value at the next start, which may differ from the one in effect.
const HOT_STANDBY: &str = "SELECT CASE WHEN source = 'command line' THEN setting ELSE coalesce(
    (SELECT setting FROM pg_file_settings WHERE lower(name) = 'hot_standby' ORDER BY seqno DESC LIMIT 1), boot_val)
    END !~* '^(off?|f|fa|fal|fals|false|no?|0)$' FROM pg_settings WHERE name = 'hot_standby'";

const KEPT: &str = "SELECT slot_name::text, active, coalesce(wal_status, ''), coalesce(pg_wal_lsn_diff($1::text::pg_lsn, restart_lsn), 0)::int8,
    slot_type = 'logical'
    FROM pg_replication_slots ORDER BY 1";

/// Everything that is registered, a summary for a person, and warnings about unused and logical slots.
async fn tell(server: &Server, look: &Look, context: &Context) -> Result<(Value, String, String), Fault> {
    let mut data = json!({
        "role": look.role(), "system": look.control.system.to_string(),
        "version": server.version, "timeline": server.timeline(&look.control), "wal": null, "replayed": null,
        "upstream": null, "streaming": false, "synchronous": "", "standbys": [], "slots": [],
        "taken_ms": jiff::Timestamp::now().as_millisecond(), "last_commit_ms": null, "paused": false,
        "name": null, "delay_ms": 0, "replay_blocked_by": null, "synchronous_commit": null, "hot_standby": null,
    });
    if look.mode() == Mode::Down {
        return Ok((data, format!("{}: {}", server.name, look.told()), String::new()));
    }
    let session = session(server, look, context).await?;
    let row = session.row(ROLE, &[]).await.map_err(|error| refused(&error))?;
    data["synchronous"] = json!(row.get::<_, String>(1));
    data["synchronous_commit"] = json!(row.get::<_, String>(3));
    data["name"] = json!(standby_name(row.get(4), row.get(5)));
    data["delay_ms"] = json!(row.get::<_, i64>(6));
    let hot_standby = session.row(HOT_STANDBY, &[]).await.map_err(|error| refused(&error))?;
    data["hot_standby"] = json!(hot_standby.get::<_, bool>(0));
    let (end, told) = if row.get(0) {
        let conflict = lasting_conflict(&session).await?.map(|conflict| conflict.to_string());
        let now = following_for_sure(&session).await?;
        let end = now.received.max(now.replayed);
        let upstream = now.upstream.as_deref().unwrap_or("nobody");
        data["role"] = json!("standby");
        data["last_commit_ms"] = json!(row.get::<_, Option<i64>>(2));
        data["paused"] = json!(now.is_paused);
        data["replayed"] = json!(now.replayed.0);
        data["streaming"] = json!(now.upstream.is_some());
        data["upstream"] = json!(now.upstream);
        data["replay_blocked_by"] = json!(conflict);
        let blocked = conflict.map(|conflict| format!("; replay is blocked by {conflict}")).unwrap_or_default();
        let replayed = now.replayed;
        (end, format!("{} is a standby at {end}, replayed {replayed}, and follows {upstream}{blocked}", server.name))
    } else {
        let (end, standbys) = (flushed(&session).await?, fed(&session).await?);
        let behind = |one: &Fed| end.0.saturating_sub(one.flushed.0);
        let named = standbys
            .iter()
            .map(|one| format!("{} ({}, {}, {} bytes behind)", one.name, one.address, one.sync, behind(one)));
        let told = format!("{} is primary at {end}; standbys: {}", server.name, named.collect::<Vec<_>>().join(", "));
        data["role"] = json!("primary");
        data["standbys"] = standbys
            .iter()
            .map(|one| {
                json!({ "name": one.name, "address": one.address, "state": one.state, "sync": one.sync, "behind": behind(one) })
            })
            .collect();
        (end, told)
    };
    data["wal"] = json!(end.0);
    let rows = session.rows(KEPT, &[&end.to_string()]).await.map_err(|error| refused(&error))?;
    let slot = |row: &tokio_postgres::Row| {
        let (name, active, status): (String, bool, String) = (row.get(0), row.get(1), row.get(2));
        let (keeps, logical): (i64, bool) = (row.get(3), row.get(4));
        json!({ "name": name, "active": active, "status": status, "keeps": keeps, "logical": logical })
    };
    data["slots"] = rows.iter().map(slot).collect();
    let warnings = rows.iter().filter_map(|row| match (row.get(1), row.get(4)) {
        (_, true) => Some(slots::logical_warning(&server.name, row.get(0), row.get(3))),
        (false, false) => slots::told(&server.name, row.get(0), row.get(3)),
        (true, false) => None,
    });
    Ok((data, told, warnings.map(|warning| format!("; {warning}")).collect()))
}

/// The state, a summary, and whether the expectation holds.
async fn check(state: &State, context: &Context) -> Result<(Value, String, bool), Fault> {
    let server = Server::find(&state.server, context.patience()).await?;
    let (data, told, unused) = tell(&server, &server.look(context.patience()).await?, context).await?;
    let Some(expect) = &state.expect else { return Ok((data, told + &unused, true)) };
    let scope = REGISTERED.iter().map(|name| ((*name).to_owned(), data[*name].clone())).collect();
    let holds = holds_over(expect, &scope)?;
    let told = if holds { told } else { format!("{told}, which is not {expect}") };
    Ok((data, told + &unused, holds))
}

#[async_trait]
impl Perform for State {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let (_, told, holds) = check(self, context).await?;
        Ok(if holds { Observation::InPlace { note: told } } else { Observation::Differs { change: told } })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let (data, told, holds) = check(self, context).await?;
        if holds {
            return Ok(Effect { summary: told, data, changed: Some(false) });
        }
        let remedy = "Bring the server there, or correct what the step expects; then retry it.";
        Err(Fault::new("BTN-0834", told, remedy).into())
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn only_observes(&self) -> bool {
        true
    }
}
