//! Injects random faults into a group that no operator attends.
//!
//! `BATON_MINUTES` sets the duration and `BATON_SEED` the faults. `BATON_FENCING` selects `lease` or `quorum`; by
//! default each gets half of the time.

use std::{
    env, thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_system_tests::seed;
use baton_test_kit::poll::poll_until;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use crate::healing::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, SERVERS, with_group};

const DEFAULT_MINUTES: f64 = 5.0;
/// The product's limits assume that faults are rare.
const RAISED_LIMITS: &str = "cooldown: 1s, repairs: { start: { rate_limit: none }, rejoin: { rate_limit: none } }";
/// How long a second fault waits for a repair to start. A short fault may need none.
const REPAIR_START_TIMEOUT: Duration = Duration::from_secs(8);
/// A repair can still react to a fault that has just ended. The next fault would then be a second one.
const QUIET_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
enum Fault {
    PowerLoss,
    KilledServer,
    FrozenServer,
    Isolation,
    /// Only the link to the next host is cut.
    CutLink,
}

const FAULTS: [Fault; 5] =
    [Fault::PowerLoss, Fault::KilledServer, Fault::FrozenServer, Fault::Isolation, Fault::CutLink];

#[derive(Debug, Clone, Copy)]
struct Injection {
    fault: Fault,
    /// The position of the host after the primary, which is 0.
    offset: usize,
    /// How long the fault lasts at least.
    duration: Duration,
}

impl Injection {
    fn new(fault: Fault, offset: usize, rng: &mut StdRng) -> Self {
        Self { fault, offset, duration: Duration::from_millis(rng.random_range(1000..8000)) }
    }

    /// Starts the fault and returns its description.
    fn inject(self, group: &mut HealingGroup, primary: usize) -> Result<String> {
        let host = (primary + self.offset) % SERVERS;
        match self.fault {
            Fault::PowerLoss => group.power_off(host)?,
            Fault::KilledServer => group.servers[host].power_off()?,
            Fault::FrozenServer => group.servers[host].freeze(),
            Fault::Isolation => group.isolate(host)?,
            Fault::CutLink => group.cut(host, (host + 1) % SERVERS)?,
        }
        Ok(format!("{:?} of {} {}", self.fault, if host == primary { "primary" } else { "standby" }, HOSTS[host]))
    }
}

/// Returns each fault once for the primary and once for a standby, in random order. A third of the rounds have a
/// second fault.
fn plan_rounds(rng: &mut StdRng) -> Vec<(Injection, Option<Injection>)> {
    let mut rounds = Vec::new();
    for fault in FAULTS {
        for offset in [0, rng.random_range(1..SERVERS)] {
            let second = Injection::new(FAULTS[rng.random_range(0..FAULTS.len())], rng.random_range(0..SERVERS), rng);
            rounds.push((Injection::new(fault, offset, rng), rng.random_ratio(1, 3).then_some(second)));
        }
    }
    rounds.shuffle(rng);
    rounds
}

fn run_round(group: &mut HealingGroup, first: Injection, second: Option<Injection>) -> Result<()> {
    thread::sleep(QUIET_TIME);
    let primary = group.wait_until_healthy()?;
    let started = Instant::now();
    let mut description = first.inject(group, primary)?;
    let injected = Instant::now();
    println!("{description}");
    // Writes must resume while a single fault lasts.
    let writer = group.clients.wait_for_commit(injected, RECOVERY_TIMEOUT).context("during the fault")?;
    thread::sleep(first.duration.saturating_sub(injected.elapsed()));
    let writer = group.clients.current_writer().unwrap_or(writer);
    group.end_faults()?;
    if let Some(second) = second {
        let repair = poll_until(REPAIR_START_TIMEOUT, "repair", || {
            let run = group.status()?["open_run"]["runbook"].clone();
            ensure!(!run.is_null());
            Ok(run)
        });
        let during = repair.map_or_else(|_| String::new(), |run| format!(" during {run}"));
        description = format!("then {}{during}", second.inject(group, writer)?);
        println!("  {description}");
        // With two faults, the group may have to wait for a host, so writes need not resume yet.
        thread::sleep(second.duration);
        group.end_faults()?;
    }
    let ended = Instant::now();
    let primary = group.wait_until_healthy().context(description)?;
    println!(
        "  write outage {:.2?}; healthy {:.1?} after the fault ended, with primary {}",
        group.clients.longest_outage(started),
        ended.elapsed(),
        HOSTS[primary]
    );
    Ok(())
}

#[test]
fn group_recovers_from_random_faults_without_operator() {
    let minutes = env::var("BATON_MINUTES").map_or(DEFAULT_MINUTES, |text| text.parse().expect("a number of minutes"));
    let modes = env::var("BATON_FENCING").map_or_else(|_| vec!["lease".into(), "quorum".into()], |mode| vec![mode]);
    let duration = Duration::from_secs_f64(minutes * 60.0 / modes.len() as f64);
    let seed = seed::seed();
    println!("BATON_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut rounds = std::iter::repeat_with(|| plan_rounds(&mut rng)).flatten();
    for mode in modes {
        println!("fencing: {mode}");
        let detection = if mode == "quorum" { "unreachable_after: 750ms, " } else { "" };
        let overrides =
            format!("{{ replication: {{ fencing: {mode} }}, automatic: {{ {detection}{RAISED_LIMITS} }} }}");
        let deadline = Instant::now() + duration;
        with_group(&HealingOptions::with_overrides(&overrides), |group| {
            for (first, second) in rounds.by_ref().take_while(|_| Instant::now() < deadline) {
                run_round(group, first, second)?;
            }
            println!("{} commits were acknowledged, and none was lost", group.clients.acknowledgements().len());
            Ok(())
        });
    }
}
