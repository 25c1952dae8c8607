//! `pg.stop` and `pg.start`: stop a server that takes writes in an orderly way, and start one in the wanted role.
//!
//! The guard also uses this stop on hosts that must not be primary. Standbys keep running, since they may run on every
//! host. A server that was stopped here is marked as a standby, so it only answers queries after any start until a step
//! makes it primary.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use baton_model::{
    action::{
        pg::{Place, Role, Start, Stop},
        process::Selector,
        service::Manager,
    },
    outcome::{Fault, Observation},
};
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::{LOOK_EVERY, archive::archived, end_of, log_end::log_end, refused, session, standby_end::standby_end};
use crate::{
    action::{Context, Effect, Failure, Pauses, Perform},
    host::{
        ownership,
        postmaster::{Control, Look, Lsn, Mode, SERVERS, Server, State},
        processes::{self, Found, Held, Matcher, Seen, Signal},
        services,
    },
};

/// A sender that has more to send and has sent nothing for this long feeds a standby that hangs. It would delay the
/// stop by a minute, so it is ended. What the standby then lacks is found before the role moves.
const STUCK: Duration = Duration::from_secs(1);
/// The same for a sender for which it is unknown whether there is more to send.
const SILENT: Duration = Duration::from_secs(10);
/// The part of a step's time that is reserved for the stop itself, so that the checkpoint before it cannot use it up.
const TO_STOP: Duration = Duration::from_secs(15);
/// A started server that has had no process for this long counts as failed. Before that it may only be starting.
const GONE: Duration = Duration::from_secs(10);
/// A postmaster ends its children within 5 s of SIGQUIT. One that takes longer than this hangs.
const IMMEDIATE_SHUTDOWN: Duration = Duration::from_secs(10);

#[async_trait]
impl Perform for Stop {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let (server, look) = match seen(&self.server, context).await {
            Ok(seen) => seen,
            Err(fault) if context.task().is_none() => return unreadable(fault, servers().await.as_ref()),
            Err(fault) => return Err(fault),
        };
        let told = format!("{}: {}", server.name, look.told());
        Ok(match look.mode() {
            Mode::Writes => Observation::Differs { change: format!("stop {told}") },
            // Only a step does this. The agent's guard is content with a server that is down, and a host that may
            // take writes may start it again.
            Mode::Down if context.task().is_some() && may_write_again(&look) => {
                Observation::Differs { change: format!("let it start as a standby: {told}") }
            }
            Mode::Follows | Mode::Down => Observation::InPlace { note: told },
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let server = Server::find(&self.server, context.patience()).await?;
        let mut look = server.look(context.patience()).await?;
        let was_down = look.mode() == Mode::Down;
        if look.mode() == Mode::Follows || was_down && (context.task().is_none() || !may_write_again(&look)) {
            let data = ended(&server, &look, self.read_log, context).await;
            let summary = format!("{}: {}", server.name, look.told());
            return Ok(Effect { summary, data, changed: Some(false) });
        }
        if self.checkpoint && look.is_open() {
            let within = for_checkpoint(context.time_left());
            match timeout(within, checkpoint(&server, &look, context)).await {
                Ok(Ok(())) => {}
                // Without the checkpoint the stop only takes longer.
                Ok(Err(fault)) if !context.is_cancelled() => {
                    context.output().line(format!("no checkpoint before the stop: {fault}"));
                }
                // Clients still work. A stop that begins now would not finish in time.
                Ok(Err(_)) | Err(_) => {
                    let message = format!("{} was not stopped: it still writes everything to disk", server.name);
                    let remedy = "Retry the step, which finds less to write; or give it a longer timeout.";
                    return Err(Fault::new("BTN-0836", message, remedy).into());
                }
            }
            // The agent's guard stops a server that must not write, whatever its archive does.
            if context.task().is_some() {
                archived(&server, for_checkpoint(context.time_left()), context).await?;
            }
        }
        let begun = Instant::now();
        // The guard has its own deadline, `stop_within`. Most of the step's time is left for reading the WAL afterwards.
        let kill_at = (!self.checkpoint && context.task().is_some()).then(|| begun + context.time_left() / 3);
        loop {
            end_in_order(&server, look, kill_at, context).await?;
            server.mark(true)?;
            let marked = processes::now_ticks();
            look = server.look(context.patience()).await?;
            // A server that is restarted is down for a moment. If it was started before the mark was there, it has not
            // seen the mark, and takes writes again.
            if look.processes.iter().all(|process| process.started_ticks > marked) {
                break;
            }
        }
        let told = look.told();
        let summary = match was_down {
            true => format!("{} starts as a standby from now on: {told}", server.name),
            false => format!("stopped {} in {} ms: {told}", server.name, begun.elapsed().as_millis()),
        };
        Ok(Effect { summary, data: ended(&server, &look, self.read_log, context).await, changed: Some(true) })
    }

    async fn found(&self, context: &Context) -> Result<Value, Fault> {
        let server = Server::find(&self.server, context.patience()).await?;
        let look = server.look(context.patience()).await?;
        Ok(ended(&server, &look, self.read_log, context).await)
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn repeatable_blind(&self) -> bool {
        true
    }
}

async fn seen(place: &Place, context: &Context) -> Result<(Server, Look), Fault> {
    let server = Server::find(place, context.patience()).await?;
    let look = server.look(context.patience()).await?;
    Ok((server, look))
}

/// Processes of PostgreSQL servers on this host, if there are any. `None` if this agent may not see all of them.
async fn servers() -> Option<Found> {
    if ownership::own() != 0 {
        return None;
    }
    for program in SERVERS {
        let selector = Selector { program: Some(program.to_owned()), ..Selector::default() };
        let found = processes::find(&Matcher::new(&selector).ok()?).await.ok()?;
        if found != Found::default() {
            return Some(found);
        }
    }
    Some(Found::default())
}

/// The state of a server whose files cannot be read, as when its disk is gone. If no server at all runs on this host,
/// it is down. Otherwise the role could never leave a host whose disk has failed.
fn unreadable(fault: Fault, servers: Option<&Found>) -> Result<Observation, Fault> {
    if servers == Some(&Found::default()) {
        return Ok(Observation::InPlace { note: format!("no PostgreSQL server runs here, and {}", fault.message) });
    }
    Err(fault)
}

/// Requests a fast shutdown, and waits until all processes have exited. Those that still run at `kill_at` are killed.
async fn end_in_order(
    server: &Server,
    mut look: Look,
    mut kill_at: Option<Instant>,
    context: &Context,
) -> Result<(), Failure> {
    match look.postmaster() {
        Some(postmaster) => server.send(postmaster, Signal::INT)?,
        // These processes have outlived their postmaster, and nothing else would end them.
        None => look.processes.iter().try_for_each(|left| server.send(left, Signal::KILL))?,
    }
    let (mut pauses, mut senders) = (Pauses::up_to(LOOK_EVERY), Senders::default());
    let (mut has_checkpoint, mut is_killed) = (false, false);
    while !look.processes.is_empty() {
        // The shutdown checkpoint becomes the proof, so the standbys get time to receive it.
        if look.control.state == State::Stopped && !std::mem::replace(&mut has_checkpoint, true) {
            kill_at = kill_at.map(|at| at.max(Instant::now() + STUCK));
        }
        if kill_at.is_some_and(|at| Instant::now() >= at) {
            if !std::mem::replace(&mut is_killed, true) {
                context.output().line(format!("killing {}: the fast shutdown did not finish in time", server.name));
            }
            kill_processes(server, &look)?;
        }
        if !next(&look, &mut pauses, context).await {
            let message =
                format!("{} did not end in time: {}", server.name, holds_up(look.control.state, &look.told()));
            let remedy = "It accepts nobody meanwhile. See its log; pg.start with role: primary ends it at once and starts it again.";
            return Err(Fault::new("BTN-0836", message, remedy).into());
        }
        look = server.look(context.patience()).await?;
        for stuck in senders.stuck(&look.control, &look.processes, Instant::now()) {
            context.output().line(format!("ends {stuck}, whose standby takes nothing: {}", stuck.arguments.join(" ")));
            server.send(&stuck, Signal::TERM)?;
        }
    }
    Ok(())
}

/// What a server that was told to stop still does. After its last checkpoint it only waits for its archive.
fn holds_up(state: State, told: &str) -> String {
    match state {
        State::Stopped => "everything is on its disk, and it waits for archive_command".to_owned(),
        _ => told.to_owned(),
    }
}

/// Waits until the server ends, or for one pause. Returns false if the time is over.
async fn next(look: &Look, pauses: &mut Pauses, context: &Context) -> bool {
    let held = look.postmaster().and_then(|postmaster| Held::hold(postmaster).ok().flatten());
    match held.map(|held| held.exit()) {
        // The kernel announces the end. Looks in between are only needed for standbys that hang, and they take
        // processor time from the server's last work.
        Some(exit) if exit.is_told() => tokio::select! {
            () = exit.ended() => !context.is_cancelled(),
            () = context.cancelled() => false,
            () = tokio::time::sleep(LOOK_EVERY) => true,
        },
        Some(exit) => tokio::select! {
            () = exit.ended() => !context.is_cancelled(),
            goes_on = pauses.pause(context) => goes_on,
        },
        None => pauses.pause(context).await,
    }
}

/// What later steps need to know about the server. `reads`: if it has died, read where its log ends.
async fn ended(server: &Server, look: &Look, reads: bool, context: &Context) -> Value {
    let end = match look.end() {
        None if reads && look.has_died() => log_end(server, context).await,
        end => end,
    };
    end_of(server, look, look.role(), end)
}

/// Whether it is down, and would take writes after its next start. Then a position that is registered now proves
/// nothing later: somebody may be restarting it at this moment.
fn may_write_again(look: &Look) -> bool {
    look.mode() == Mode::Down && !look.was_standby() && !look.is_marked
}

pub(super) async fn checkpoint(server: &Server, look: &Look, context: &Context) -> Result<(), Fault> {
    context.progress(format!("{} writes everything to disk", server.name), None);
    session(server, look, context).await?.batch("CHECKPOINT").await.map_err(|error| refused(&error))
}

/// How long the checkpoint before a stop may take, given the time that is left for both.
fn for_checkpoint(left: Duration) -> Duration {
    left.saturating_sub(TO_STOP).max(left / 2)
}

/// The processes that send log to standbys, with their last position and since when it has not changed. The server
/// shows positions in its process titles.
#[derive(Default)]
struct Senders(BTreeMap<i32, (String, Instant)>);

impl Senders {
    /// Returns the senders that hang. A stopping server first lets all senders finish and writes its last checkpoint,
    /// while there is nothing to send. Then they send that checkpoint. A sender that was ended before could not do so,
    /// and its standby would never get it.
    fn stuck(&mut self, control: &Control, processes: &[Seen], now: Instant) -> Vec<Seen> {
        let titles = processes.iter().map(|process| (process, process.arguments.join(" ")));
        let senders: Vec<(&Seen, String)> = titles.filter(|(_, title)| title.contains("walsender")).collect();
        let sent = |title: &str| title.split_whitespace().next_back().and_then(|last| last.parse::<Lsn>().ok());
        let furthest = senders.iter().filter_map(|(_, title)| sent(title)).max().max(Some(control.checkpoint));
        let mut stuck = Vec::new();
        for (process, title) in senders {
            let patience = match control.state {
                State::Stopping => None,
                State::Stopped => Some(STUCK),
                _ if sent(&title).is_some_and(|sent| Some(sent) < furthest) => Some(STUCK),
                _ => Some(SILENT),
            };
            let known = self.0.entry(process.pid).or_insert_with(|| (title.clone(), now));
            if known.0 != title || patience.is_none() {
                *known = (title, now);
            } else if patience.is_some_and(|patience| now.duration_since(known.1) >= patience) {
                known.1 = now;
                stuck.push(process.clone());
            }
        }
        stuck
    }
}

#[async_trait]
impl Perform for Start {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let server = Server::find(&self.server, context.patience()).await?;
        let look = server.look(context.patience()).await?;
        let told = format!("{}: {}", server.name, look.told());
        Ok(match is_there(self.role, &look) {
            true => Observation::InPlace { note: told },
            false => Observation::Differs { change: format!("start {told}") },
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let server = Server::find(&self.server, context.patience()).await?;
        let look = start(&server, self.role, context).await?;
        let summary = format!("started {}: {}", server.name, look.told());
        Ok(Effect { summary, data: began(&server, &look, context).await?, changed: None })
    }

    async fn found(&self, context: &Context) -> Result<Value, Fault> {
        let server = Server::find(&self.server, context.patience()).await?;
        let look = server.look(context.patience()).await?;
        began(&server, &look, context).await
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn repeatable_blind(&self) -> bool {
        true
    }
}

fn is_there(role: Role, look: &Look) -> bool {
    match role {
        Role::Primary => look.takes_writes(),
        Role::Standby => look.is_open() && look.mode() == Mode::Follows,
    }
}

async fn began(server: &Server, look: &Look, context: &Context) -> Result<Value, Fault> {
    if look.mode() != Mode::Follows {
        return Ok(end_of(server, look, "primary", None));
    }
    Ok(end_of(server, look, "standby", standby_end(server, look, context).await?))
}

/// Kills every process of a server that takes writes, when there is no time for an orderly stop. Killing only the
/// postmaster would let its children go on for a moment.
pub async fn kill(place: &Place, context: &Context) -> Result<String, Fault> {
    context.policy().check_postgres(place.name())?;
    let server = Server::find(place, context.patience()).await?;
    let look = server.look(context.patience()).await?;
    if look.mode() != Mode::Writes {
        return Ok(format!("found nothing to kill of {}: {}", server.name, look.told()));
    }
    kill_processes(&server, &look)?;
    server.mark(true)?;
    Ok(format!("killed {} processes of {}", look.processes.len(), server.name))
}

fn kill_processes(server: &Server, look: &Look) -> Result<(), Fault> {
    // The postmaster comes first, so that it starts no new processes.
    server.signal(look, Signal::KILL)?;
    look.processes.iter().try_for_each(|process| server.send(process, Signal::KILL))
}

/// Stops a standby, or whatever processes of the server are left.
pub(super) async fn halt(server: &Server, context: &Context) -> Result<Look, Failure> {
    let mut look = server.look(context.patience()).await?;
    match look.postmaster() {
        Some(postmaster) => server.send(postmaster, Signal::INT)?,
        None => look.processes.iter().try_for_each(|left| server.send(left, Signal::KILL))?,
    }
    let mut pauses = Pauses::up_to(LOOK_EVERY);
    while !look.processes.is_empty() {
        if !next(&look, &mut pauses, context).await {
            return Err(late(server, &look));
        }
        look = server.look(context.patience()).await?;
    }
    Ok(look)
}

/// Starts the server, and waits until it accepts connections in the wanted role.
pub(super) async fn start(server: &Server, role: Role, context: &Context) -> Result<Look, Failure> {
    let mut look = server.look(context.patience()).await?;
    if is_there(role, &look) {
        return Ok(look);
    }
    if server.rewinding().exists() {
        let message = format!("a rewind of {} broke off, and its data is neither the old nor the new", server.name);
        return Err(Fault::new("BTN-0837", message, "Run the runbook rejoin, which copies it anew.").into());
    }
    if let Some(other) = obstacle(role, &look) {
        let message = format!("{} {other}", server.name);
        return Err(Fault::new("BTN-0837", message, way_out(role)).into());
    }
    let mut pauses = Pauses::up_to(LOOK_EVERY);
    // The server hangs while it stops, or has outlived its postmaster. Ending it quickly loses nothing, since it
    // replays its log at the next start.
    let (mut is_ended, kill_at) = (false, Instant::now() + IMMEDIATE_SHUTDOWN);
    // The server is becoming primary by itself: it replays its log after a crash, or has been promoted.
    let comes = |look: &Look| role == Role::Primary && (look.is_starting() || look.is_open());
    while look.mode() == Mode::Writes && !comes(&look) {
        if !std::mem::replace(&mut is_ended, true) {
            let signal = if look.postmaster().is_some() { Signal::QUIT } else { Signal::KILL };
            let first = look.postmaster().map_or(look.processes.as_slice(), std::slice::from_ref);
            first.iter().try_for_each(|process| server.send(process, signal))?;
        } else if Instant::now() >= kill_at {
            kill_processes(server, &look)?;
        }
        if !pauses.pause(context).await {
            return Err(late(server, &look));
        }
        look = server.look(context.patience()).await?;
    }
    server.mark(role == Role::Standby)?;
    while look.mode() == Mode::Down && look.is_unasked() {
        if !pauses.pause(context).await {
            return Err(late(server, &look));
        }
        look = server.look(context.patience()).await?;
    }
    if look.mode() == Mode::Down {
        context.progress(format!("starting {}", server.service), None);
        services::manager(&Manager::Auto, context).await?.start(&server.service, context).await?;
    }
    let (mut pauses, mut lived) = (Pauses::up_to(LOOK_EVERY), Instant::now());
    loop {
        look = server.look(context.patience()).await?;
        if is_there(role, &look) {
            return Ok(look);
        }
        if look.mode() != Mode::Down {
            lived = Instant::now();
        }
        if lived.elapsed() >= GONE || !pauses.pause(context).await {
            return Err(late(server, &look));
        }
    }
}

/// Why a start cannot lead to this role. A standby that is started without its mark goes on as a primary on the same
/// timeline, and its log can then never be told from that of the real primary.
fn obstacle(role: Role, look: &Look) -> Option<&'static str> {
    match (role, look.mode()) {
        (Role::Standby, Mode::Writes) if look.is_open() => Some("takes writes: stop it with pg.stop"),
        (Role::Primary, Mode::Follows) => Some("is a standby: promote it with pg.promote"),
        (Role::Primary, Mode::Down) if look.was_standby() => Some(
            "was a standby last, and may lack commits: start it with role: standby, and promote it with pg.promote",
        ),
        _ => None,
    }
}

/// What to do about an [`obstacle`]. A primary whose host was rebooted is a standby, and its runbook is not to blame.
fn way_out(role: Role) -> &'static str {
    match role {
        Role::Primary => {
            "If the role is still here: end this run with \"baton abort RUN\", then run the runbook start."
        }
        Role::Standby => "Correct the runbook, or do what the message says.",
    }
}

fn late(server: &Server, look: &Look) -> Failure {
    let message = format!("{} is not there in time: {}", server.name, look.told());
    let remedy = "See its log on the host. After a crash it replays its log first: give the step a longer timeout.";
    Failure::Failed(Fault::new("BTN-0837", message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::postmaster::tests::look;

    #[test]
    fn a_standby_takes_writes_by_a_promotion_and_never_by_a_start() {
        type Case<'a> = (State, &'a [i32], &'a str, Option<&'a str>, Option<&'a str>);
        let cases: [Case<'_>; 7] = [
            (State::Stopped, &[], "", None, None),
            (State::InProduction, &[], "", None, None),
            (State::StoppedInRecovery, &[], "", Some("may lack commits"), None),
            (State::InRecovery, &[], "", Some("may lack commits"), None),
            (State::InRecovery, &[10], "starting", Some("is a standby"), None),
            (State::InRecovery, &[10], "ready", Some("is a standby"), None),
            (State::InProduction, &[10], "ready", None, Some("takes writes")),
        ];
        for (state, pids, status, as_primary, as_standby) in cases {
            let look = look(state, pids, status, true);
            for (role, why) in [(Role::Primary, as_primary), (Role::Standby, as_standby)] {
                let told = obstacle(role, &look);
                let is_right =
                    told.is_some() == why.is_some() && why.is_none_or(|why| told.unwrap_or("").contains(why));
                assert!(is_right, "{role:?} {state:?} {status}: {told:?}");
            }
        }
        assert!(way_out(Role::Primary).contains("the runbook start"), "after a reboot no runbook is wrong");
    }

    /// A failover found the primary down in the middle of a restart. It came back, took writes, and the standby was
    /// promoted without them.
    #[test]
    fn a_server_that_is_down_may_write_again_until_it_is_marked() {
        let cases: [(State, &[i32], bool, bool); 6] = [
            (State::Stopped, &[], false, true),
            (State::Stopped, &[], true, false),
            (State::InProduction, &[], false, true),
            (State::InProduction, &[], true, false),
            (State::StoppedInRecovery, &[], false, false),
            (State::InProduction, &[10], false, false),
        ];
        for (state, pids, is_marked, may) in cases {
            let look = look(state, pids, "ready", is_marked);
            assert_eq!(may_write_again(&look), may, "{state:?} {pids:?} {is_marked}");
        }
    }

    /// Its disk had failed, and the role did not leave the host, because nobody could tell that the server was down.
    #[test]
    fn a_server_without_files_is_down_if_no_server_runs() {
        let is_down = |servers: Option<&Found>| {
            let fault = Fault::new("BTN-0830", "there is no PostgreSQL server 15/main here", "");
            matches!(unreadable(fault, servers), Ok(Observation::InPlace { .. }))
        };
        let (parent, group, started_ticks, uid) = (1, 10, 1, 100);
        let process = Seen {
            pid: 10,
            parent,
            group,
            started_ticks,
            executable: None,
            arguments: vec!["postgres".to_owned()],
            uid,
            silent: false,
        };
        assert!(is_down(Some(&Found::default())));
        assert!(!is_down(Some(&Found { seen: vec![process.clone()], ..Found::default() })));
        assert!(!is_down(Some(&Found { silent: vec![process.clone()], ..Found::default() })), "it hangs in the kernel");
        assert!(!is_down(Some(&Found { contained: vec![process], ..Found::default() })));
        assert!(!is_down(None), "this agent may not see all processes");
    }

    /// Such a server was said to take writes, and nobody looked at its archive.
    #[test]
    fn a_stop_that_waits_for_the_archive_says_so() {
        assert!(holds_up(State::Stopped, "it takes writes").contains("archive_command"));
        assert_eq!(holds_up(State::Stopping, "it takes writes"), "it takes writes");
    }

    #[test]
    fn a_checkpoint_leaves_the_stop_its_time() {
        for (left, within) in [(60, 45), (20, 10), (0, 0)] {
            assert_eq!(for_checkpoint(Duration::from_secs(left)), Duration::from_secs(within));
        }
    }

    /// The senders that are ended, for a state of `pg_control`, the positions of two senders and a time in
    /// milliseconds.
    fn ended_of(senders: &mut Senders, begun: Instant, state: State, sent: [&str; 2], ms: u64) -> String {
        let process = |pid: i32, title: String| {
            let arguments = vec![format!("postgres: 15/main: {title}")];
            let (parent, group, started_ticks, uid) = (1, 1, 1, 100);
            Seen { pid, parent, group, started_ticks, executable: None, arguments, uid, silent: false }
        };
        let sender =
            |pid: i32, sent: &str| process(pid, format!("walsender baton 10.0.0.{pid}(4000) streaming {sent}"));
        let all = [process(1, "checkpointer".to_owned()), sender(2, sent[0]), sender(3, sent[1])];
        let control = Control { system: 1, state, checkpoint: Lsn(0x200_0000), timeline: 1 };
        let found = senders.stuck(&control, &all, begun + Duration::from_millis(ms));
        found.iter().map(|seen| seen.pid.to_string()).collect()
    }

    #[test]
    fn a_sender_that_gets_on_is_left_alone_and_one_that_hangs_is_ended_once_a_second() {
        let (begun, mut senders) = (Instant::now(), Senders::default());
        let mut ended = |ms, other| ended_of(&mut senders, begun, State::InProduction, ["0/3000000", other], ms);
        assert_eq!(ended(0, "0/3000000"), "");
        assert_eq!(ended(900, "0/3000100"), "");
        assert_eq!(ended(1_000, "0/3000100"), "2");
        assert_eq!(ended(1_100, "0/3000100"), "", "it is on its way out");
        assert_eq!(ended(1_900, "0/3000100"), "", "there may be nothing more for it");
        assert_eq!(ended(10_900, "0/3000100"), "23");
    }

    #[test]
    fn a_standby_that_has_everything_is_not_cut_off_while_the_last_checkpoint_is_written() {
        let (begun, mut senders) = (Instant::now(), Senders::default());
        let mut ended = |ms, state| ended_of(&mut senders, begun, state, ["0/3000000", "0/3000000"], ms);
        assert_eq!(ended(0, State::InProduction), "");
        assert_eq!(ended(100, State::Stopping), "");
        assert_eq!(ended(30_000, State::Stopping), "", "there is nothing to send");
        // The checkpoint itself takes a moment to send.
        assert_eq!(ended(30_900, State::Stopped), "");
        assert_eq!(ended(31_000, State::Stopped), "23");
    }
}
