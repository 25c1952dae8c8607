//! Starts booked runs at their time. Each is planned anew, and starts only if the new plan does the
//! same as the one that was shown.
//!
//! If it would do something else, it does not start at all. If it cannot start yet, because another
//! run is open, a host does not answer or it would halt after the role has moved, it is tried for a
//! quarter of an hour, since nobody would expect it later. In both cases a person is told.
//!
//! The booker also books the drills for which groups' files ask. It does so a week before, so that
//! operators can object.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use baton_engine::{
    command::{Answer, Command},
    level::Level,
    state::{self, Back, Booking, State},
};
use baton_log::Log;
use baton_model::{
    author::Actor,
    group::{Drills, Group},
    ids::GroupName,
    matter::{Grade, Matter},
    outcome::Fault,
    plan::Plan,
    time::{Moment, Span},
};
use baton_planner::Request;
use futures::{StreamExt as _, stream};

use super::{Activation, LeaderTask, Reachability, Sampler, notifier::Watch, reachability::Survey};
use crate::{
    admission::{Admission, Trigger},
    api::{
        host_access,
        rights::{About, Call, refusal},
    },
    aside, definitions,
    proposer::{ProposalError, Proposer},
    replica::Replica,
    sessions::Sessions,
    start::unlike,
};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time until the next attempt after a start that failed.
const AGAIN_AFTER: Span = Span::from_secs(10);
/// How often drills are looked for, in looks.
const DRILLS_EVERY: u64 = 60;
/// How long before its time a drill is booked.
const ANNOUNCED: Span = Span::from_secs(7 * 86_400);
/// How long a run that did not start is shown before the next drill takes its place.
const SHOWN: Span = Span::from_secs(7 * 86_400);
/// Groups whose booked runs start at the same time. Each of them may ask many hosts.
const STARTED_AT_ONCE: usize = 16;
/// How late a booked run may start.
const LATE_MAX: Span = Span::from_secs(15 * 60);
/// Why a drill is no longer booked.
const OUTDATED: &str = "the group's file asks for another drill or none, or the role has moved since";
/// In the scope of a booked plan: see [`must_end`]. No expression can read it, and coordinators of
/// older versions ignore it.
const MUST_END: &str = "must_end";

/// A cheap handle.
#[derive(Clone)]
pub struct Booker {
    pub log: Log<Replica>,
    pub proposer: Proposer,
    pub reachability: Reachability,
    pub sampler: Sampler,
    pub sessions: Sessions,
}

/// Why a booked run did not start.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Hindered {
    /// The run may still start later.
    ForNow(String),
    ForGood(String),
}

/// Starts scheduled runs and schedules drills while this coordinator leads.
pub struct BookerTask {
    pub booker: Booker,
    pub watch: Arc<dyn Watch>,
}

/// The progress of the schedule in one leader term.
#[derive(Default)]
pub struct ScheduleProgress {
    /// For each booking that was tried: when it is tried again, and why it did not start.
    tried: BTreeMap<u64, (Moment, String)>,
    ticks: u64,
}

impl LeaderTask for BookerTask {
    const NAME: &'static str = "scheduled runs";
    const INTERVAL: Duration = LOOK_EVERY;
    type TermState = ScheduleProgress;

    async fn tick(&mut self, _: Activation, progress: &mut ScheduleProgress) -> Duration {
        let (booker, ScheduleProgress { tried, ticks }) = (&self.booker, progress);
        let now = booker.proposer.now();
        if ticks.is_multiple_of(DRILLS_EVERY) {
            booker.book_drills(now).await;
        }
        *ticks += 1;
        let due = booker.log.with(|replica| due(&replica.state, now));
        // Only this clock has been asked so far, and it may be wrong.
        let survey = if due.is_empty() { Survey::default() } else { booker.reachability.survey_soon().await };
        let due: Vec<_> = due.into_iter().filter(|(_, booking)| survey.is_past(booking.at)).collect();
        let numbers: BTreeSet<u64> = due.iter().map(|(_, booking)| booking.number).collect();
        tried.retain(|number, _| numbers.contains(number));
        let is_tried =
            |(_, booking): &(GroupName, Booking)| tried.get(&booking.number).is_none_or(|(again, _)| *again <= now);
        // Computed once for all bookings, because it reads every group.
        let is_any = due.iter().any(is_tried);
        let matters = if is_any { self.watch.matters().await } else { Vec::new() };
        let mut starting = Vec::new();
        for (name, booking) in due {
            let before = tried.get(&booking.number);
            if survey.is_past(booking.at.plus(LATE_MAX)) {
                let why = before.map_or("no coordinator could start it in time", |(_, why)| why.as_str());
                booker.miss(&name, &booking, why.to_owned()).await;
            } else if before.is_none_or(|(again, _)| *again <= now) {
                starting.push((name, booking));
            }
        }
        for (number, why) in booker.start_all(&starting, &matters).await {
            tried.insert(number, (now.plus(AGAIN_AFTER), why));
        }
        Self::INTERVAL
    }
}

impl Booker {
    /// Starts these runs side by side, so that a host which does not answer delays no other group's run. Returns the
    /// numbers of those that are to be tried again, and why.
    pub async fn start_all(&self, due: &[(GroupName, Booking)], matters: &[Matter]) -> Vec<(u64, String)> {
        let mut starting = Vec::new();
        for (name, booking) in due {
            starting.push(self.attempt(name, booking, matters));
        }
        let hindered: Vec<Option<(u64, String)>> = stream::iter(starting).buffered(STARTED_AT_ONCE).collect().await;
        hindered.into_iter().flatten().collect()
    }

    async fn attempt(&self, name: &GroupName, booking: &Booking, matters: &[Matter]) -> Option<(u64, String)> {
        match self.start(name, booking, matters).await {
            Ok(()) => None,
            Err(Hindered::ForGood(why)) => {
                self.miss(name, booking, why).await;
                None
            }
            Err(Hindered::ForNow(why)) => Some((booking.number, why)),
        }
    }

    async fn start(&self, name: &GroupName, booking: &Booking, matters: &[Matter]) -> Result<(), Hindered> {
        let state = self.log.with(|replica| replica.group(name));
        let Some(group) = state.groups.get(name) else { return Ok(()) };
        if aside::now(|| is_outdated(group, booking)) {
            self.tell(OUTDATED, Command::Unbook { group: name.clone() }).await;
            return Ok(());
        }
        self.may_start(name, booking)?;
        let plan = aside::now(|| plan(name, group, booking, self.proposer.now()))?;
        let admission = Admission { log: &self.log, sampler: &self.sampler, sessions: &self.sessions };
        let trigger = Trigger::Scheduled { must_complete: booking.drill.is_some() || is_to_end(booking) };
        if let Some(fault) = admission.check_start(&plan, trigger).await.first_blocker() {
            return Err(for_now(&fault));
        }
        let held = held_back(group, booking, &plan, matters);
        let no_way_back = || {
            let back = booking.way_back()?;
            aside::now(|| stranded(name, group, back, self.proposer.now()))
        };
        if let Some(why) = held.or_else(no_way_back) {
            return Err(Hindered::ForNow(why));
        }
        let (digest, why) = (plan.digest(), booking.by.why.clone());
        let command = Command::StartBooked { booking: booking.number, plan: Box::new(plan), digest };
        match self.proposer.propose(booking.by.who.clone(), &why, None, command).await {
            Ok(Answer::Started { run }) => tracing::info!(%run, "started as it was booked"),
            Ok(_) => {}
            Err(ProposalError::Refused(fault)) => return Err(for_now(&fault)),
            // There was no answer, or this node no longer leads. The next leader sees whether the
            // run has started.
            Err(error) => tracing::debug!(%error, "a booked run was not started"),
        }
        Ok(())
    }

    /// Checks that the operator who booked the run still has the right to start it. The way back of
    /// a drill goes with its first run.
    fn may_start(&self, name: &GroupName, booking: &Booking) -> Result<(), Hindered> {
        let Actor::Operator(who) = &booking.by.who else { return Ok(()) };
        let refused = self.log.with(|replica| {
            let revoked = replica.state.revoked.get(&format!("operator/{who}"));
            if revoked.is_some_and(|revoked| *revoked >= booking.by.when) {
                return Some(format!("the certificate of {who} was revoked since"));
            }
            let access = replica.state.access.as_ref()?;
            let refusal =
                |runbook| refusal(access, who, Call::Start, About { group: Some(name), runbook: Some(runbook) });
            let back = booking.way_back().map(|back| &back.runbook);
            let refused = [&booking.runbook].into_iter().chain(back).find_map(refusal);
            refused.or_else(|| host_access::check_run(&replica.state, who, name)).map(|fault| fault.message)
        });
        refused.map_or(Ok(()), |why| Err(Hindered::ForGood(why)))
    }

    async fn miss(&self, name: &GroupName, booking: &Booking, why: String) {
        tracing::warn!(group = %name, "a booked run does not start: {why}");
        self.tell("", Command::MissBooking { group: name.clone(), booking: booking.number, why }).await;
    }

    /// Writes a command of the coordinators themselves. If it fails, a later look repeats it.
    async fn tell(&self, why: &str, command: Command) {
        if let Err(error) = self.proposer.propose(self.proposer.itself(), why, None, command).await {
            tracing::debug!(%error, "what is booked was not recorded");
        }
    }

    /// Books the drills for which groups' files ask, and removes those for which they no longer ask.
    async fn book_drills(&self, now: Moment) {
        let groups: Vec<(GroupName, state::Group)> = self.log.with(|replica| {
            let gives_way = |booking: &Booking| gives_way(booking, now);
            let is_free =
                |group: &state::Group| group.booking.as_ref().is_none_or(gives_way) && group.open_run.is_none();
            let groups = replica.state.groups.iter().filter(|(_, group)| is_free(group) && group.unsettled.is_none());
            if replica.state.level < Level(5) {
                return Vec::new();
            }
            groups.map(|(name, group)| (name.clone(), group.clone())).collect()
        });
        // This happens outside of the log's lock, because files are read.
        let told: Vec<(&str, Command)> =
            aside::now(|| groups.iter().filter_map(|(name, group)| wanted(name, group, now)).collect());
        for (why, command) in told {
            self.tell(why, command).await;
        }
    }
}

/// Notes in a plan that is about to be booked that its run does not start while it would halt after the
/// role has moved. What older commands have booked starts as it always did.
pub fn must_end(plan: &mut Plan) {
    plan.scope.insert(MUST_END.to_owned(), true.into());
}

fn is_to_end(booking: &Booking) -> bool {
    booking.shown.as_ref().is_some_and(|shown| shown.scope.contains_key(MUST_END))
}

/// The bookings that must start now.
fn due(state: &State, now: Moment) -> Vec<(GroupName, Booking)> {
    let booked = state.groups.iter().filter_map(|(name, group)| Some((name, group.booking.as_ref()?)));
    let due = booked.filter(|(_, booking)| booking.missed.is_none() && booking.at <= now);
    due.map(|(name, booking)| (name.clone(), booking.clone())).collect()
}

/// Whether the coordinators may replace or remove this booking. One that did not start is shown for a while first.
fn gives_way(booking: &Booking, now: Moment) -> bool {
    match booking.missed {
        Some(_) => now.since(booking.at) >= SHOWN,
        None => booking.is_automatic(),
    }
}

/// Books the next drill of a group, or removes one for which its file no longer asks. The text is the reason.
fn wanted(name: &GroupName, group: &state::Group, now: Moment) -> Option<(&'static str, Command)> {
    if let Some(booking) = group.booking.as_ref().filter(|booking| booking.missed.is_none()) {
        // The next look books the new drill.
        return is_outdated(group, booking).then(|| (OUTDATED, Command::Unbook { group: name.clone() }));
    }
    let definition = definitions::group_of(group).ok()?;
    let at = next_drill(group, &definition, now).filter(|at| at.since(now) <= ANNOUNCED)?;
    Some(("", book_drill(name, definition.drills.as_ref()?, at)))
}

/// When the group's next drill begins, according to its file. `None` if the file asks for none.
pub fn next_drill(group: &state::Group, definition: &Group, now: Moment) -> Option<Moment> {
    let drills = definition.drills.as_ref()?;
    let due = group.practised().plus(drills.every.span());
    definition.windows.get(&drills.window)?.next_opening(due.max(group.drill_put_off.unwrap_or_default()).max(now))
}

/// Whether the coordinators would no longer book this drill, because the group's file has changed
/// or the role has moved.
fn is_outdated(group: &state::Group, booking: &Booking) -> bool {
    if !booking.is_automatic() {
        return false;
    }
    // If this version cannot read the file, the plan reports it.
    let Ok(definition) = definitions::group_of(group) else { return false };
    let is_as_asked =
        |drills: &Drills| drills.there == booking.runbook && Some(&way_back(drills)) == booking.way_back();
    let is_as_asked = definition.drills.as_ref().is_some_and(is_as_asked);
    !is_as_asked || next_drill(group, &definition, booking.at) != Some(booking.at)
}

pub fn way_back(drills: &Drills) -> Back {
    Back { runbook: drills.back.clone(), stay: drills.stay }
}

pub fn book_drill(name: &GroupName, drills: &Drills, at: Moment) -> Command {
    Command::BookDrill { group: name.clone(), at, there: drills.there.clone(), back: way_back(drills) }
}

/// Why the role must not move now while nobody watches. A drill also waits while automatic failover
/// is paused, because somebody is then working on the group.
fn held_back(group: &state::Group, booking: &Booking, plan: &Plan, matters: &[Matter]) -> Option<String> {
    plan.transfer_stage()?;
    let paused = group.automatic.paused.as_ref().filter(|_| booking.drill.is_some());
    let paused = || paused.map(|paused| format!("automatic failover is paused by {}: {}", paused.who, paused.why));
    needs_a_person(&plan.group, matters).or_else(paused)
}

/// A critical problem of the group that a person must solve before its role moves automatically.
pub fn needs_a_person(group: &GroupName, matters: &[Matter]) -> Option<String> {
    let is_grave = |matter: &&Matter| matter.grade == Grade::Critical && matter.group.as_ref() == Some(group);
    matters.iter().find(is_grave).map(|matter| format!("a person is needed first: {}", matter.says))
}

/// Why a drill's way back would be impossible when its time is over. If there is a reason, the
/// drill does not begin.
pub fn stranded(name: &GroupName, group: &state::Group, back: &Back, now: Moment) -> Option<String> {
    let Back { runbook, stay } = back;
    let files = || -> Result<_, Fault> {
        Ok((definitions::group_of(group)?, definitions::runbook_of(group, name.as_str(), runbook)?))
    };
    let (definition, read) = match files() {
        Ok(files) => files,
        Err(fault) => return Some(fault.to_string()),
    };
    let (window, at) = (read.window.as_ref()?, now.plus(*stay));
    let is_open = definition.windows.get(window).is_some_and(|window| window.is_open(at));
    (!is_open)
        .then(|| format!("it could not go back: {runbook} runs in window {window}, which is closed at {}", at.utc()))
}

fn for_now(fault: &Fault) -> Hindered {
    Hindered::ForNow(fault.to_string())
}

/// The plan at this moment, if it does the same as the one that was shown.
fn plan(name: &GroupName, group: &state::Group, booking: &Booking, now: Moment) -> Result<Plan, Hindered> {
    let shown = booking.shown.as_deref();
    let request = Request {
        runbook: booking.runbook.clone(),
        to: booking.to.clone(),
        inputs: booking.inputs.clone(),
        reason: shown.map_or_else(|| "a drill".to_owned(), |shown| shown.reason.clone()),
        overrides: shown.map(|shown| shown.overrides.clone()).unwrap_or_default(),
        accepted_data_loss: false,
        now,
    };
    let planned = || {
        let definition = definitions::group_of(group)?;
        let runbook = definitions::runbook_of(group, name.as_str(), &request.runbook)?;
        baton_planner::plan(&definition, &runbook, &definitions::situation_of(group), &request)
    };
    let plan = planned().map_err(|fault| for_now(&fault))?;
    match shown.and_then(|shown| unlike(shown, &plan)) {
        None => Ok(plan),
        Some(difference) => Err(Hindered::ForGood(format!("it would do something else than was shown: {difference}"))),
    }
}

#[cfg(test)]
mod tests;
