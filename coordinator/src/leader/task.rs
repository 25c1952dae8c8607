//! The trait of the leader's background tasks, and the driver that runs each of them.
//!
//! The driver owns the timer, follows the leadership, and discards a task's state when a leader term begins or ends.
//! A task never runs twice at the same time, and a tick is not interrupted by a change of leader. Slow work belongs in
//! [`baton_platform::supervisor::spawn_child`].

use std::{future::pending, time::Duration};

use baton_log::Leadership;
use baton_platform::supervisor::Supervisor;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// Work that the leader repeats.
pub trait LeaderTask: Send + 'static {
    /// The name in the error message if the task fails.
    const NAME: &'static str;
    /// Time until the first activation, and between two activations on a follower.
    const INTERVAL: Duration;
    /// Whether a change of leader activates the task at once. Otherwise it waits for its timer.
    const WAKES_ON_ELECTION: bool = false;

    /// State that is valid for one leader term.
    type TermState: Default + Send;

    /// Does one round of work as the leader. Returns the longest time until the next round.
    fn tick(&mut self, activation: Activation, state: &mut Self::TermState) -> impl Future<Output = Duration> + Send;

    /// Takes the place of [`Self::tick`] while this coordinator does not lead.
    fn tick_as_follower(&mut self) {}

    /// Resolves when there is work that must not wait for the timer. Must be cancel-safe.
    fn next_event(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Clears the state of one term that cannot be in [`Self::TermState`], because request handlers share it. `term` is
    /// the leader term that begins, or `None` if this coordinator no longer leads.
    fn reset(&mut self, _term: Option<u64>) {}
}

/// When and why a task runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Activation {
    /// The Raft term in which this coordinator leads.
    pub term: u64,
    pub reason: ActivationReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActivationReason {
    Election,
    Timer,
    Event,
}

/// Starts leader tasks.
pub struct LeaderTaskDriver {
    pub supervisor: Supervisor,
    pub leadership: watch::Receiver<Leadership>,
    pub stop: CancellationToken,
}

impl LeaderTaskDriver {
    /// Runs the task until `stop`, or until the log has stopped.
    pub fn start<T: LeaderTask>(&self, task: T) {
        self.supervisor.spawn(T::NAME, drive(task, self.leadership.clone(), self.stop.clone()));
    }
}

async fn drive<T: LeaderTask>(mut task: T, mut leadership: watch::Receiver<Leadership>, stop: CancellationToken) {
    let (mut term, mut state) = (None, T::TermState::default());
    let mut next = Instant::now() + T::INTERVAL;
    // This coordinator may lead already.
    leadership.mark_changed();
    loop {
        let reason = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = leadership.changed() => if changed.is_ok() { ActivationReason::Election } else { return },
            () = tokio::time::sleep_until(next) => ActivationReason::Timer,
            () = task.next_event() => ActivationReason::Event,
        };
        let current = leader_term(&leadership.borrow_and_update());
        if current != term {
            (term, state) = (current, T::TermState::default());
            task.reset(term);
        }
        if reason == ActivationReason::Election && !T::WAKES_ON_ELECTION {
            continue;
        }
        let delay = match term {
            Some(term) => task.tick(Activation { term, reason }, &mut state).await,
            None => {
                task.tick_as_follower();
                T::INTERVAL
            }
        };
        next = Instant::now() + delay;
    }
}

/// The term in which this coordinator may act as the leader.
pub fn leader_term(leadership: &Leadership) -> Option<u64> {
    leadership.ready.then_some(leadership.term)
}

#[cfg(test)]
mod tests {
    use baton_platform::supervisor::FailureCause;
    use tokio::sync::mpsc;

    use super::{ActivationReason::*, *};

    const NEVER: Duration = Duration::from_secs(3_600);

    #[derive(Debug, PartialEq, Eq)]
    enum Call {
        Reset(Option<u64>),
        /// The term, the reason, and the number of the tick in this term.
        Tick(u64, ActivationReason, u32),
        Follower,
    }

    /// Reports every call. The second tick of a term asks for another one at once.
    struct Recorder<const WAKES: bool> {
        calls: mpsc::UnboundedSender<Call>,
        events: mpsc::UnboundedReceiver<()>,
    }

    impl<const WAKES: bool> LeaderTask for Recorder<WAKES> {
        const NAME: &'static str = "recorder";
        const INTERVAL: Duration = NEVER;
        const WAKES_ON_ELECTION: bool = WAKES;
        type TermState = u32;

        async fn tick(&mut self, activation: Activation, ticks: &mut u32) -> Duration {
            *ticks += 1;
            self.calls.send(Call::Tick(activation.term, activation.reason, *ticks)).expect("the test listens");
            if *ticks == 2 { Duration::ZERO } else { NEVER }
        }

        fn tick_as_follower(&mut self) {
            self.calls.send(Call::Follower).expect("the test listens");
        }

        async fn next_event(&mut self) {
            self.events.recv().await.expect("the test holds the sender");
        }

        fn reset(&mut self, term: Option<u64>) {
            self.calls.send(Call::Reset(term)).expect("the test listens");
        }
    }

    struct Fixture {
        supervisor: Supervisor,
        leadership: watch::Sender<Leadership>,
        calls: mpsc::UnboundedReceiver<Call>,
        events: mpsc::UnboundedSender<()>,
    }

    fn leading(term: u64) -> Leadership {
        Leadership { term, is_self: true, ready: true, ..Leadership::default() }
    }

    impl Fixture {
        /// Starts a task on the leader of term 1.
        fn start<const WAKES: bool>() -> Self {
            let (calls_sender, calls) = mpsc::unbounded_channel();
            let (events, events_receiver) = mpsc::unbounded_channel();
            let (leadership, stop) = (watch::Sender::new(leading(1)), CancellationToken::new());
            let supervisor = Supervisor::new(stop.clone());
            let driver = LeaderTaskDriver { supervisor: supervisor.clone(), leadership: leadership.subscribe(), stop };
            driver.start(Recorder::<WAKES> { calls: calls_sender, events: events_receiver });
            Self { supervisor, leadership, calls, events }
        }

        async fn expect(&mut self, calls: &[Call]) {
            for call in calls {
                let seen = tokio::time::timeout(Duration::from_secs(30), self.calls.recv()).await;
                assert_eq!(seen.ok().flatten().as_ref(), Some(call));
            }
        }
    }

    #[tokio::test]
    async fn election_event_and_timer_each_activate_the_task() {
        let mut fixture = Fixture::start::<true>();
        fixture.expect(&[Call::Reset(Some(1)), Call::Tick(1, Election, 1)]).await;
        fixture.events.send(()).expect("the task runs");
        fixture.expect(&[Call::Tick(1, Event, 2), Call::Tick(1, Timer, 3)]).await;
    }

    #[tokio::test]
    async fn state_is_discarded_when_the_term_changes() {
        let mut fixture = Fixture::start::<true>();
        fixture.expect(&[Call::Reset(Some(1)), Call::Tick(1, Election, 1)]).await;
        fixture.leadership.send_replace(leading(3));
        fixture.expect(&[Call::Reset(Some(3)), Call::Tick(3, Election, 1)]).await;
        fixture.leadership.send_replace(Leadership { ready: false, ..leading(4) });
        fixture.expect(&[Call::Reset(None), Call::Follower]).await;
    }

    #[tokio::test]
    async fn periodic_task_is_reset_but_not_activated_by_an_election() {
        let mut fixture = Fixture::start::<false>();
        fixture.expect(&[Call::Reset(Some(1))]).await;
        fixture.events.send(()).expect("the task runs");
        fixture.expect(&[Call::Tick(1, Event, 1)]).await;
    }

    #[tokio::test]
    async fn task_fails_when_leadership_is_no_longer_reported() {
        let Fixture { supervisor, leadership, calls: _calls, events: _events } = Fixture::start::<false>();
        drop(leadership);
        let failure = tokio::time::timeout(Duration::from_secs(30), supervisor.failed()).await.expect("it fails");
        assert_eq!((failure.task, failure.cause), ("recorder", FailureCause::Ended));
    }
}
