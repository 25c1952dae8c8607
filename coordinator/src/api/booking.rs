//! Books a plan that was shown, to start at a given time. The leader of that time starts it:
//! [`crate::leader::Booker`].

use baton_engine::{
    apply::may_be_booked,
    command::{Answer, Command},
    state::Booking,
};
use baton_model::{
    author::{Actor, Author},
    group::Drills,
    ids::GroupName,
    outcome::Fault,
    plan::Plan,
    time::Moment,
};
use baton_proto::v1::{ActRequest, PlanRequest};
use baton_wire::fault::{from_status, to_status};
use bytes::Bytes;
use tonic::Status;

use super::{
    documents::json,
    operator::OperatorApi,
    refusal::{bad, name, status_of},
    rights::Sight,
};
use crate::{
    admission::Trigger,
    aside, definitions,
    leader::booker::{book_drill, must_end, needs_a_person, stranded, way_back},
    proposer::request_of,
    replica::Replica,
    start::out_of_date,
    views,
};

/// The guard of a run that has to reach its end.
const END: &str = "end";

impl OperatorApi {
    /// A repeated request whose answer was lost gets the same answer again. With the guard `end`
    /// the run does not start while it would halt after the role has moved.
    pub(super) async fn book(&self, who: Actor, request: ActRequest) -> Result<Bytes, Status> {
        let start = request.start.unwrap_or_default();
        let wish = start.plan.ok_or_else(|| bad("BTN-0148", "the request to book a run has no plan.", ""))?;
        let id = Some(request.request_id).filter(|id| !id.is_empty());
        if !self.is_done(&who, id.as_deref().unwrap_or_default()) {
            let mut plan = aside::now(|| self.make_plan(&wish))?;
            if plan.digest().0 != start.digest {
                let shown = serde_json::from_slice::<Plan>(&start.shown).ok();
                return Err(to_status(&out_of_date(shown.as_ref(), &plan)));
            }
            if request.guard == END {
                must_end(&mut plan);
            }
            let inputs = wish.inputs.into_iter().collect();
            let command = Command::BookRun { at: Moment(wish.at_unix_ms), inputs, plan: Box::new(plan) };
            self.proposer.propose(who, &wish.reason, id, command).await.map_err(status_of)?;
        }
        let gone =
            || bad("BTN-0353", format!("that run of {} is booked no more.", wish.group), "See \"baton bookings\".");
        let group: GroupName = name(&wish.group)?;
        let view = self.booked(&wish.group, |booking| views::booking::view(&group, booking)).ok_or_else(gone)?;
        Ok(json(&view))
    }

    /// Refuses a plan that is shown for a later time if it cannot be booked at all.
    pub(super) fn can_wait(&self, wish: &PlanRequest, plan: &Plan) -> Result<(), Status> {
        match wish.at_unix_ms {
            0 => Ok(()),
            at => may_be_booked(plan, Moment(at), self.proposer.now()).map_err(|fault| to_status(&fault)),
        }
    }

    /// Whether the request was carried out before, and only its answer was lost.
    fn is_done(&self, who: &Actor, id: &str) -> bool {
        let request = request_of(who, id);
        !id.is_empty() && self.log.with(|replica| matches!(replica.state.answer_of(&request), Some(Answer::Done)))
    }

    /// The command for `baton drill`. A drill that an operator starts begins at once, even outside
    /// of its window.
    pub(super) async fn drill(&self, who: &Actor, request: &ActRequest) -> Result<Command, Status> {
        let group: GroupName = name(&request.group)?;
        match request.guard.as_str() {
            "start" => {
                let drills = self.drills(&group)?;
                if !self.is_done(who, &request.request_id) {
                    self.may_begin(&group, &drills).await?;
                }
                // The booker starts nothing before its time by the clocks of most coordinators, and this one may be ahead.
                let (now, time) = (self.proposer.now(), self.reachability.survey_soon().await.time());
                Ok(book_drill(&group, &drills, time.map_or(now, |time| time.min(now))))
            }
            "put-off" => {
                // Checks that the group has drills, or an operator who mistypes the group would be
                // told that its drill waits.
                self.drills(&group)?;
                Ok(Command::PutOffDrill { group })
            }
            other => Err(bad("BTN-0149", format!("there is no word {other:?}."), "Words: start, put-off.")),
        }
    }

    /// Reports what would hold the drill back to the operator who starts it, and not later when
    /// nobody waits for an answer.
    async fn may_begin(&self, group: &GroupName, drills: &Drills) -> Result<(), Status> {
        let wish =
            PlanRequest { group: group.to_string(), runbook: drills.there.to_string(), ..PlanRequest::default() };
        let plan = aside::now(|| self.make_plan(&wish)).map_err(without_override)?;
        let paused = |replica: &Replica| {
            let Author { who, why, .. } = replica.state.groups.get(group)?.automatic.paused.as_ref()?;
            let message = format!("automatic failover of {group} is paused by {who}: {why}.");
            Some(Fault::new("BTN-0182", message, format!("Go on with \"baton auto resume {group}\".")))
        };
        let trigger = Trigger::Scheduled { must_complete: true };
        let decision = self.admission().check_start(&plan, trigger).await;
        // A predicted failure is the last blocker, and has the drill's own error code.
        let (halts, blocker) = (decision.only_predicts_failure(), decision.first_blocker());
        if let Some(fault) = self.log.with(paused).or_else(|| blocker.clone().filter(|_| !halts)) {
            return Err(to_status(&fault));
        }
        let matters = self.with_status(&Sight::default(), |status| status.matters).await;
        let no_way_back = || {
            let stored = self.log.with(|replica| replica.state.groups.get(group).cloned())?;
            aside::now(|| stranded(group, &stored, &way_back(drills), self.proposer.now()))
        };
        let held_back = |why: String| {
            let message = format!("no drill of {group} can begin now: {why}.");
            Err(bad("BTN-0354", message, "Nothing was started. See to that, or start it at another time."))
        };
        let why = needs_a_person(group, &matters).or_else(no_way_back).or(blocker.map(|fault| fault.message));
        why.map_or(Ok(()), held_back)
    }

    /// The drills in the group's file.
    pub(super) fn drills(&self, name: &GroupName) -> Result<Drills, Status> {
        self.with_group(name, |group| {
            definitions::group_of(group)?.drills.clone().ok_or_else(|| {
                let message = format!("the file of {name} does not say how a drill goes.");
                Fault::new("BTN-0354", message, "Add drills to it, and apply it: docs/drills.md explains them.")
            })
        })
    }

    /// Reads the group's booking, if there is one.
    pub(super) fn booked<T>(&self, group: &str, read: impl FnOnce(&Booking) -> T) -> Option<T> {
        let group = GroupName::new(group).ok()?;
        self.log.with(|replica| replica.state.groups.get(&group)?.booking.as_ref().map(read))
    }
}

/// A drill takes no override, so its refusal outside the runbook's own window names none.
fn without_override(refused: Status) -> Status {
    match from_status(&refused) {
        Some(fault) if fault.code == "BTN-0105" => {
            to_status(&Fault { remedy: "Start the drill when it is open.".to_owned(), ..fault })
        }
        _ => refused,
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use baton_engine::command::AutomaticWord;
    use baton_model::{ids::RunId, plan::Kind, time::Span, view::BookingView};
    use baton_platform::{clock::ManualClock, dial::TcpDial};
    use baton_proto::v1::{Hello, StartRequest};

    use super::*;
    use crate::{
        api::documents::tests::api,
        definitions::tests::{UNFENCED, stored},
        leader::{Booker, Reachability},
        probes::Probes,
    };

    #[tokio::test]
    async fn what_is_shown_as_of_its_time_is_booked_and_only_that() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let at = api.proposer.now().plus(Span::from_secs(3600));
        let wish = PlanRequest {
            group: "shop".to_owned(),
            runbook: "failover".to_owned(),
            at_unix_ms: at.0,
            ..PlanRequest::default()
        };
        let plan = api.make_plan(&wish).expect("a plan");
        let book = |digest: &str| {
            let start = StartRequest { plan: Some(wish.clone()), digest: digest.to_owned(), ..StartRequest::default() };
            let request = ActRequest { request_id: format!("r{digest}"), start: Some(start), ..ActRequest::default() };
            api.book(Actor::Operator("ana".to_owned()), request)
        };
        let refused = book("another").await.expect_err("that was not shown");
        assert!(refused.message().starts_with("BTN-0102 "), "{refused}");
        for _ in 0..2 {
            let booked = book(&plan.digest().0).await.expect("it is booked, and asked again it is answered again");
            let view: BookingView = serde_json::from_slice(&booked).expect("a document");
            assert_eq!((view.runbook.as_str(), view.at, view.to.as_ref()), ("failover", at, plan.new.as_ref()));
        }
    }

    #[tokio::test]
    async fn what_cannot_be_booked_is_refused_before_anybody_confirms_its_plan() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let wish = |at_unix_ms: u64| PlanRequest {
            group: "shop".to_owned(),
            runbook: "failover".to_owned(),
            at_unix_ms,
            ..PlanRequest::default()
        };
        let planned = api.make_plan(&wish(0)).expect("a plan");
        let forced = Plan { kind: Kind::Forced, ..planned.clone() };
        let later = api.proposer.now().plus(Span::from_secs(3600)).0;
        for (at, plan, expected) in [
            (0, &forced, None),
            (later, &planned, None),
            (later, &forced, Some("BTN-0350")),
            (1, &planned, Some("BTN-0351")),
        ] {
            let refused = api.can_wait(&wish(at), plan).err().and_then(|refused| from_status(&refused));
            assert_eq!(refused.as_ref().map(|fault| fault.code.as_str()), expected);
        }
    }

    /// Runs that were booked for the opening of one window once began one after another.
    #[tokio::test]
    async fn a_host_that_does_not_answer_delays_the_booked_run_of_its_own_group_alone() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("every coordinator knows it");
        let file = UNFENCED.replace("shop", "bank").replace("db1", "db3").replace("db2", "db4");
        let asks = "runbook: failover\nprechecks:\n  - { on: old.database, service.running: { name: db }, refuse: look }\n\
                    steps:\n  - role.transfer: {}\n";
        let (bank, stored) = stored(&file, asks);
        let definition = (*stored.definition).clone();
        let define = Command::DefineGroup { group: bank.name, definition, as_before: None };
        api.proposer.propose(api.proposer.itself(), "", None, define).await.expect("it is defined");
        let at = api.proposer.now().plus(Span::from_secs(3600));
        for group in ["bank", "shop"] {
            let (group, runbook) = (group.to_owned(), "failover".to_owned());
            let wish = PlanRequest { group, runbook, at_unix_ms: at.0, ..PlanRequest::default() };
            let plan = Box::new(api.make_plan(&wish).expect("a plan"));
            let book = Command::BookRun { at, inputs: Default::default(), plan };
            api.proposer.propose(Actor::Operator("ana".to_owned()), "", None, book).await.expect("it is booked");
        }
        let OperatorApi { log, proposer, reachability, sampler, sessions, .. } = api;
        let mut silent = sessions.open(&"db3".parse().expect("a name"), Hello::default());
        let due: Vec<(GroupName, Booking)> = log.with(|replica| {
            let groups = replica.state.groups.iter();
            groups.filter_map(|(name, group)| Some((name.clone(), group.booking.clone()?))).collect()
        });
        assert_eq!(due.len(), 2);
        let has_begun =
            || log.with(|replica| replica.state.runs.keys().any(|run: &RunId| run.group.as_str() == "shop"));
        let begins = async {
            silent.messages.recv().await.expect("it is asked");
            while !has_begun() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let booker = Booker { log: log.clone(), proposer, reachability, sampler, sessions };
        tokio::select! {
            biased;
            hindered = booker.start_all(&due, &[]) => panic!("db3 has not answered yet: {hindered:?}"),
            () = begins => {}
        }
    }

    #[tokio::test]
    async fn what_holds_a_drill_back_is_told_to_whoever_starts_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let drills = "drills: { there: failover, back: failover, every: 90d, window: noon }\n";
        let api = api(directory.path(), &format!("{UNFENCED}{drills}")).await;
        let (shop, ana): (GroupName, _) = ("shop".parse().expect("a name"), Actor::Operator("ana".to_owned()));
        let request = ActRequest { group: shop.to_string(), guard: "start".to_owned(), ..ActRequest::default() };
        let unheard = api.drill(&ana, &request).await.expect_err("nobody reaches its primary");
        let told = "BTN-0354 no drill of shop can begin now: a person is needed first: no coordinator reaches db1";
        assert!(unheard.message().starts_with(told), "{unheard}");
        for host in ["db1", "db2"] {
            api.sessions.open(&host.parse().expect("a name"), Hello::default());
        }
        assert!(matches!(api.drill(&ana, &request).await, Ok(Command::BookDrill { .. })));
        let pause = Command::SetAutomatic { group: shop.clone(), word: AutomaticWord::Pause };
        let lost = Command::DeclareLost { group: shop, member: "b".parse().expect("a name") };
        for (change, expected) in [(pause, "BTN-0182"), (lost, "BTN-0134")] {
            api.proposer.propose(ana.clone(), "new disk", None, change).await.expect("it is said");
            let refused = api.drill(&ana, &request).await.expect_err("it would not begin");
            assert_eq!(from_status(&refused).expect("a fault").code, expected);
        }
    }

    /// It was said to begin, and would have begun an hour later.
    #[tokio::test]
    async fn a_drill_begins_at_once_also_if_the_leaders_clock_is_ahead_of_the_others() {
        let directory = tempfile::tempdir().expect("a directory");
        let drills = "drills: { there: failover, back: failover, every: 90d, window: noon }\n";
        let mut api = api(directory.path(), &format!("{UNFENCED}{drills}")).await;
        for host in ["db1", "db2"] {
            api.sessions.open(&host.parse().expect("a name"), Hello::default());
        }
        let time = Moment(api.proposer.now().0 - Span::from_secs(3600).0);
        let (clock, probes) = (Arc::new(ManualClock::at_unix_ms(time.0)), Probes::new(Arc::new(TcpDial)));
        api.reachability = Reachability::new(api.log.clone(), api.sessions.clone(), "c1".to_owned(), clock, probes);
        let request = ActRequest { group: "shop".to_owned(), guard: "start".to_owned(), ..ActRequest::default() };
        let begins = api.drill(&Actor::Operator("ana".to_owned()), &request).await;
        assert!(matches!(begins, Ok(Command::BookDrill { at, .. }) if at == time), "{begins:?}");
    }

    /// Another group on the same hosts, with drills and this runbook.
    async fn bank(api: &OperatorApi, failover: &str) -> ActRequest {
        let drills = "drills: { there: failover, back: failover, every: 90d, window: noon }\n";
        let (bank, stored) = stored(&format!("{}{drills}", UNFENCED.replace("shop", "bank")), failover);
        let definition = (*stored.definition).clone();
        let define = Command::DefineGroup { group: bank.name, definition, as_before: None };
        api.proposer.propose(api.proposer.itself(), "", None, define).await.expect("it is defined");
        ActRequest { group: "bank".to_owned(), guard: "start".to_owned(), ..ActRequest::default() }
    }

    #[tokio::test]
    async fn a_drill_that_would_halt_after_the_role_has_moved_does_not_begin() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let starts = "  - { on: new.database, service.start: { name: db } }\n";
        let request = bank(&api, &format!("runbook: failover\nsteps:\n  - role.transfer: {{}}\n{starts}")).await;
        // Nobody reaches the host of the new primary.
        api.sessions.open(&"db1".parse().expect("a name"), Hello::default());
        let refused = api.drill(&Actor::Operator("ana".to_owned()), &request).await.expect_err("it would halt");
        let told = "BTN-0354 no drill of bank can begin now: it would halt after the role has moved: step 2 ";
        assert!(refused.message().starts_with(told), "{refused}");
    }

    #[tokio::test]
    async fn a_booked_run_that_would_halt_after_the_role_has_moved_starts_unless_the_command_forbids_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("every coordinator knows it");
        // Nobody reaches the host of the new primary.
        let starts = "  - { on: new.database, service.start: { name: db } }\n";
        let group = bank(&api, &format!("runbook: failover\nsteps:\n  - role.transfer: {{}}\n{starts}")).await.group;
        let name: GroupName = group.parse().expect("a name");
        let OperatorApi { log, proposer, reachability, sampler, sessions, .. } = api.clone();
        let booker = Booker { log, proposer, reachability, sampler, sessions };
        let (ana, at_unix_ms) = (Actor::Operator("ana".to_owned()), api.proposer.now().plus(Span::from_secs(3600)).0);
        for guard in [END, ""] {
            let (group, runbook) = (group.clone(), "failover".to_owned());
            let wish = PlanRequest { group, runbook, at_unix_ms, ..PlanRequest::default() };
            let digest = api.make_plan(&wish).expect("a plan").digest().0;
            let start = Some(StartRequest { plan: Some(wish), digest, ..StartRequest::default() });
            let request = ActRequest { guard: guard.to_owned(), start, ..ActRequest::default() };
            api.book(ana.clone(), request).await.expect("it is booked");
            let booking = api.booked(name.as_str(), Booking::clone).expect("it is there");
            let hindered = booker.start_all(&[(name.clone(), booking)], &[]).await;
            let has_begun = api.log.with(|replica| replica.state.open_run(&name).is_some());
            if guard.is_empty() {
                assert!(hindered.is_empty() && has_begun, "{hindered:?}");
                continue;
            }
            let told = "BTN-0264 it would halt after the role has moved: step 2 ";
            assert!(matches!(&hindered[..], [(_, why)] if why.starts_with(told)) && !has_begun, "{hindered:?}");
            let unbook = Command::Unbook { group: name.clone() };
            api.proposer.propose(ana.clone(), "", None, unbook).await.expect("it is booked no more");
        }
    }

    #[test]
    fn a_drill_outside_the_runbooks_own_window_is_told_of_no_option_that_it_does_not_have() {
        let closed = bad("BTN-0105", "window noon of group shop is closed.", "Override with --override window=REASON.");
        let told = from_status(&without_override(closed)).expect("a fault");
        assert_eq!((told.code.as_str(), told.remedy.as_str()), ("BTN-0105", "Start the drill when it is open."));
    }

    #[tokio::test]
    async fn a_group_without_drills_has_none_to_put_off() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        for word in ["start", "put-off"] {
            let request = ActRequest { group: "shop".to_owned(), guard: word.to_owned(), ..ActRequest::default() };
            let refused = api.drill(&Actor::Operator("ana".to_owned()), &request).await.expect_err(word);
            assert_eq!(from_status(&refused).expect("a fault").code, "BTN-0354");
        }
    }
}
