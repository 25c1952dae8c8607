//! Defines the trait for background tasks that run on the Raft leader, and the driver that runs them.
//!
//! The driver owns the timer, watches for leadership changes, and discards a task's state when a leader term begins or
//! ends. A task never runs twice at the same time, and a change of leader does not interrupt a tick. Slow work belongs
//! in [`baton_platform::supervisor::spawn_child`].

use std::{future::pending, time::Duration};

use baton_log::LeadershipState;
use baton_platform::supervisor::TaskSupervisor;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// A periodic background task that runs on the leader.
pub trait LeaderTask: Send + 'static {
    /// The name in the error message if the task fails.
    const NAME: &'static str;
    /// The delay before the task first runs. On a follower, this is also the interval between calls to
    /// `tick_as_follower`.
    const INTERVAL: Duration;
    /// Whether a change of leader activates the task at once. Otherwise it waits for its timer.
    const WAKES_ON_ELECTION: bool = false;

    /// State that is valid for one leader term.
    type TermState: Default + Send;

    /// Does one round of work as the leader. Returns the longest time until the next round.
    fn tick(
        &mut self,
        activation: LeaderTaskActivation,
        state: &mut Self::TermState,
    ) -> impl Future<Output = Duration> + Send;

    /// Called instead of `tick` while this coordinator is not the leader.
    fn tick_as_follower(&mut self) {}

    /// Resolves when there is work that must not wait for the timer. Must be cancel-safe.
    fn next_event(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Called when a leader term begins or ends, to clear any per-term state outside `TermState`. The driver cannot
    /// discard such state, because the task shares it with request handlers. `term` is the new leader term, or `None`
    /// if this coordinator is no longer the leader.
    fn reset(&mut self, _term: Option<u64>) {}
}

/// Describes one call to a leader task's `tick`: the Raft term, and the reason for the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderTaskActivation {
    /// The Raft term in which this coordinator leads.
    pub term: u64,
    pub reason: LeaderTaskActivationReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderTaskActivationReason {
    Election,
    Timer,
    Event,
}

/// Starts leader tasks.
pub struct LeaderTaskDriver {
    pub supervisor: TaskSupervisor,
    pub leadership: watch::Receiver<LeadershipState>,
    pub stop: CancellationToken,
}

impl LeaderTaskDriver {
    /// Runs the task until `stop`, or until the log has stopped.
    pub fn start<T: LeaderTask>(&self, task: T) {
        self.supervisor.spawn(T::NAME, drive(task, self.leadership.clone(), self.stop.clone()));
    }
}

async fn drive<T: LeaderTask>(mut task: T, mut leadership: watch::Receiver<LeadershipState>, stop: CancellationToken) {
    let (mut term, mut state) = (None, T::TermState::default());
    let mut next = Instant::now() + T::INTERVAL;
    // Check the leadership immediately, because this coordinator may already be the leader.
    leadership.mark_changed();
    loop {
        let reason = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = leadership.changed() => if changed.is_ok() { LeaderTaskActivationReason::Election } else { return },
            () = tokio::time::sleep_until(next) => LeaderTaskActivationReason::Timer,
            () = task.next_event() => LeaderTaskActivationReason::Event,
        };
        let current = leader_term(&leadership.borrow_and_update());
        if current != term {
            (term, state) = (current, T::TermState::default());
            task.reset(term);
        }
        if reason == LeaderTaskActivationReason::Election && !T::WAKES_ON_ELECTION {
            continue;
        }
        let delay = match term {
            Some(term) => task.tick(LeaderTaskActivation { term, reason }, &mut state).await,
            None => {
                task.tick_as_follower();
                T::INTERVAL
            }
        };
        next = Instant::now() + delay;
    }
}

/// The term in which this coordinator may act as the leader.
pub fn leader_term(leadership: &LeadershipState) -> Option<u64> {
    leadership.ready.then_some(leadership.term)
}

#[cfg(test)]
mod tests {
    use baton_platform::supervisor::BackgroundTaskFailureCause;
    use tokio::sync::mpsc;

    use super::{LeaderTaskActivationReason::*, *};

    const NEVER: Duration = Duration::from_secs(3_600);

    #[derive(Debug, PartialEq, Eq)]
    enum RecordedLeaderTaskCall {
        Reset(Option<u64>),
        /// Holds the leader term, the reason why the task ran, and the count of ticks so far in that term.
        Tick(u64, LeaderTaskActivationReason, u32),
        Follower,
    }

    /// A leader task that records every call to it. Its second tick in a term requests another tick immediately.
    struct RecordingTask<const WAKES: bool> {
        calls: mpsc::UnboundedSender<RecordedLeaderTaskCall>,
        events: mpsc::UnboundedReceiver<()>,
    }

    impl<const WAKES: bool> LeaderTask for RecordingTask<WAKES> {
        const NAME: &'static str = "recorder";
        const INTERVAL: Duration = NEVER;
        const WAKES_ON_ELECTION: bool = WAKES;
        type TermState = u32;

        async fn tick(&mut self, activation: LeaderTaskActivation, ticks: &mut u32) -> Duration {
            *ticks += 1;
            self.calls
                .send(RecordedLeaderTaskCall::Tick(activation.term, activation.reason, *ticks))
                .expect("the test listens");
            if *ticks == 2 { Duration::ZERO } else { NEVER }
        }

        fn tick_as_follower(&mut self) {
            self.calls.send(RecordedLeaderTaskCall::Follower).expect("the test listens");
        }

        async fn next_event(&mut self) {
            self.events.recv().await.expect("the test holds the sender");
        }

        fn reset(&mut self, term: Option<u64>) {
            self.calls.send(RecordedLeaderTaskCall::Reset(term)).expect("the test listens");
        }
    }

    struct LeaderTaskDriverFixture {
        supervisor: TaskSupervisor,
        leadership: watch::Sender<LeadershipState>,
        calls: mpsc::UnboundedReceiver<RecordedLeaderTaskCall>,
        events: mpsc::UnboundedSender<()>,
    }

    fn leading(term: u64) -> LeadershipState {
        LeadershipState { term, is_self: true, ready: true, ..LeadershipState::default() }
    }

    impl LeaderTaskDriverFixture {
        /// Starts a task on the leader of term 1.
        fn start<const WAKES: bool>() -> Self {
            let (calls_sender, calls) = mpsc::unbounded_channel();
            let (events, events_receiver) = mpsc::unbounded_channel();
            let (leadership, stop) = (watch::Sender::new(leading(1)), CancellationToken::new());
            let supervisor = TaskSupervisor::new(stop.clone());
            let driver = LeaderTaskDriver { supervisor: supervisor.clone(), leadership: leadership.subscribe(), stop };
            driver.start(RecordingTask::<WAKES> { calls: calls_sender, events: events_receiver });
            Self { supervisor, leadership, calls, events }
        }

        async fn expect(&mut self, calls: &[RecordedLeaderTaskCall]) {
            for call in calls {
                let seen = tokio::time::timeout(Duration::from_secs(30), self.calls.recv()).await;
                assert_eq!(seen.ok().flatten().as_ref(), Some(call));
            }
        }
    }

    #[tokio::test]
    async fn leader_task_runs_on_election_event_and_timer() {
        let mut fixture = LeaderTaskDriverFixture::start::<true>();
        fixture.expect(&[RecordedLeaderTaskCall::Reset(Some(1)), RecordedLeaderTaskCall::Tick(1, Election, 1)]).await;
        fixture.events.send(()).expect("the task runs");
        fixture.expect(&[RecordedLeaderTaskCall::Tick(1, Event, 2), RecordedLeaderTaskCall::Tick(1, Timer, 3)]).await;
    }

    #[tokio::test]
    async fn leader_task_state_is_discarded_when_term_changes() {
        let mut fixture = LeaderTaskDriverFixture::start::<true>();
        fixture.expect(&[RecordedLeaderTaskCall::Reset(Some(1)), RecordedLeaderTaskCall::Tick(1, Election, 1)]).await;
        fixture.leadership.send_replace(leading(3));
        fixture.expect(&[RecordedLeaderTaskCall::Reset(Some(3)), RecordedLeaderTaskCall::Tick(3, Election, 1)]).await;
        fixture.leadership.send_replace(LeadershipState { ready: false, ..leading(4) });
        fixture.expect(&[RecordedLeaderTaskCall::Reset(None), RecordedLeaderTaskCall::Follower]).await;
    }

    #[tokio::test]
    async fn leader_election_resets_periodic_task_but_does_not_run_it() {
        let mut fixture = LeaderTaskDriverFixture::start::<false>();
        fixture.expect(&[RecordedLeaderTaskCall::Reset(Some(1))]).await;
        fixture.events.send(()).expect("the task runs");
        fixture.expect(&[RecordedLeaderTaskCall::Tick(1, Event, 1)]).await;
    }

    #[tokio::test]
    async fn leader_task_fails_when_leadership_channel_closes() {
        let LeaderTaskDriverFixture { supervisor, leadership, calls: _calls, events: _events } =
            LeaderTaskDriverFixture::start::<false>();
        drop(leadership);
        let failure = tokio::time::timeout(Duration::from_secs(30), supervisor.failed()).await.expect("the task fails");
        assert_eq!((failure.task, failure.cause), ("recorder", BackgroundTaskFailureCause::Ended));
    }
}
