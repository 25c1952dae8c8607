//! `pg.promote` and `pg.force_promote`: make a standby take writes. Clients are waiting, so nothing here waits longer
//! than the server does. Without a proof that no commit is missing, only the forced action promotes, after an operator
//! has accepted the loss.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::pg::{ForcePromote, Place, Promote},
    outcome::{Fault, Observation},
};
use serde_json::Value;
use tokio::time::Instant;

use super::{Proof, conflict::current_conflict, end_of, ready::standby, refused, session, slots, state::replayed};
use crate::{
    action::{Context, Effect, Failure, Pauses, Perform},
    host::{
        postgres::Session,
        postmaster::{Look, Mode, Server, State},
        processes::Signal,
    },
};

/// Commits would wait for the standbys in this setting, and none follows the new primary yet.
const WAITS_FOR: &str = "synchronous_standby_names";
/// The longest pause between two looks whether it takes writes.
const LOOK: Duration = Duration::from_millis(2);
/// If the upstream is lost at the same moment, a promotion can be ignored until the next attempt to connect
/// (`wal_retrieve_retry_interval`). A reload wakes the replaying process.
const WAKE: Duration = Duration::from_millis(50);
/// How long a query on the standby may hold up the promotion.
const CONFLICT_GRACE: Duration = Duration::from_secs(1);

/// Terminates the session that blocks WAL replay, once `since` is [`CONFLICT_GRACE`] ago. PostgreSQL would do so only after
/// `max_standby_streaming_delay`, or never, and no server accepts writes meanwhile. Returns the new `since`.
async fn resolve_conflict(session: &Session, since: Instant, context: &Context) -> Instant {
    if since.elapsed() < CONFLICT_GRACE {
        return since;
    }
    // An error only means that the promotion keeps waiting.
    if let Ok(Some(conflict)) = current_conflict(session).await
        && let Some(pid) = conflict.pid()
        && session.rows("SELECT pg_terminate_backend($1)", &[&pid]).await.is_ok()
    {
        context.output().line(format!("terminated pid {pid}: WAL replay was blocked by {conflict}"));
    }
    Instant::now()
}

async fn observe(place: &Place, context: &Context) -> Result<Observation, Fault> {
    let server = Server::find(place, context.patience()).await?;
    let look = server.look(context.patience()).await?;
    let told = format!("{}: {}", server.name, look.told());
    Ok(match look.takes_writes() {
        true => Observation::InPlace { note: told },
        false => Observation::Differs { change: format!("promote {told}") },
    })
}

/// The proof that is still to be checked. An earlier attempt has checked it before it told the server to take writes.
/// Only the server's end prevents that now, and it may be on its new timeline already, which no proof is about.
fn unchecked<'a>(proof: Option<&'a Value>, look: &Look) -> Option<&'a Value> {
    proof.filter(|_| !look.is_promoted())
}

/// `proof` is what an earlier step has registered; `None` if the loss was accepted.
async fn promote(place: &Place, proof: Option<&Value>, context: &Context) -> Result<Effect, Failure> {
    let server = Server::find(place, context.patience()).await?;
    let look = server.look(context.patience()).await?;
    if look.takes_writes() {
        let summary = format!("{} takes writes already", server.name);
        return Ok(Effect { summary, data: end_of(&server, &look, "primary", None), changed: Some(false) });
    }
    if look.mode() != Mode::Follows && !look.is_promoted() {
        let message = format!("{} is no standby that runs, and cannot be promoted: {}", server.name, look.told());
        return Err(Fault::new("BTN-0837", message, "Start it with pg.start and role: standby.").into());
    }
    // Opened before the promotion, because a login takes time.
    let session = session(&server, &look, context).await?;
    let mut why =
        if proof.is_some() { "an earlier attempt had told it to" } else { "the loss was accepted" }.to_owned();
    if let Some(told) = unchecked(proof, &look) {
        let proof = Proof::of(told, &standby(&server, &look, &session).await?)?;
        let (mut pauses, mut checked) = (Pauses::up_to(LOOK), Instant::now());
        loop {
            let replayed = replayed(&session).await?;
            if proof.is_met(replayed) {
                break;
            }
            checked = resolve_conflict(&session, checked, context).await;
            if !pauses.pause(context).await {
                let message = format!("{} has replayed {replayed}, and {}", server.name, proof.told());
                let remedy = "Start the old primary as a standby, so that it can send the rest; then retry the step.";
                return Err(Fault::new("BTN-0833", message, remedy).into());
            }
        }
        why = proof.told();
    }
    // An undo restores the old primary. It cannot replace the group's fact that commits wait, so they must still wait.
    if !context.is_undo() && server.written(WAITS_FOR).is_some_and(|names| !names.is_empty()) {
        server.set(&look, &[(WAITS_FOR, "")])?;
    }
    let begun = Instant::now();
    server.promote(&look)?;
    let (mut pauses, mut woken, mut checked) = (Pauses::up_to(LOOK), begun, begun);
    while server.control(context.patience()).await?.state != State::InProduction {
        checked = resolve_conflict(&session, checked, context).await;
        if woken.elapsed() >= WAKE {
            woken = Instant::now();
            server.signal(&look, Signal::HUP)?;
        }
        if !pauses.pause(context).await {
            let message = format!("{} was told to take writes, and does not yet", server.name);
            let remedy = "See its log on the host: it may still replay. Then retry the step.";
            return Err(Failure::Unclear(Fault::new("BTN-0838", message, remedy)));
        }
    }
    let took = begun.elapsed().as_millis();
    server.promotion_is_over();
    context.output().line(format!("{} takes writes after {took} ms; {why}", server.name));
    // Clients can write by now. Until this checkpoint is complete, `pg_control` shows the old timeline, and `pg_rewind`
    // would rely on that.
    if let Err(error) = session.batch("CHECKPOINT").await {
        context.output().line(format!("no checkpoint after the promotion: {}", refused(&error)));
    }
    let look = server.look(context.patience()).await?;
    // Those that it had as a standby, mostly Patroni's. Nobody else looks for them here.
    let slots = slots::all_told(&server.name, &session).await;
    let timeline = server.timeline(&look.control);
    let summary = format!("{} takes writes on timeline {timeline} after {took} ms{slots}", server.name);
    Ok(Effect { summary, data: end_of(&server, &look, "primary", None), changed: Some(true) })
}

async fn found(place: &Place, context: &Context) -> Result<Value, Fault> {
    let server = Server::find(place, context.patience()).await?;
    let look = server.look(context.patience()).await?;
    Ok(end_of(&server, &look, "primary", None))
}

#[async_trait]
impl Perform for Promote {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        observe(&self.server, context).await
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        promote(&self.server, Some(&self.proof), context).await
    }

    async fn found(&self, context: &Context) -> Result<Value, Fault> {
        found(&self.server, context).await
    }

    fn repeatable(&self) -> bool {
        true
    }
}

#[async_trait]
impl Perform for ForcePromote {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        observe(&self.server, context).await
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        if !self.accept_data_loss {
            let message = format!("{} may lack commits, and nobody has accepted that", self.server.name());
            let remedy = "Run \"baton run GROUP force\", and accept the loss there.";
            return Err(Fault::new("BTN-0833", message, remedy).into());
        }
        promote(&self.server, None, context).await
    }

    async fn found(&self, context: &Context) -> Result<Value, Fault> {
        found(&self.server, context).await
    }

    fn repeatable(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::postmaster::tests::{look, promoted};

    /// A promotion took longer than its step. The next attempt found the new timeline, and asked to accept a loss.
    #[test]
    fn a_server_that_was_told_to_take_writes_is_only_waited_for() {
        let (proof, standby) = (Value::from(1), look(State::InRecovery, &[10], "ready", true));
        assert_eq!(unchecked(Some(&proof), &standby), Some(&proof));
        assert_eq!(unchecked(Some(&proof), &promoted(standby)), None);
    }
}
