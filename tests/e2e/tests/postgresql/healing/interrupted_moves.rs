//! Cuts the power of the old primary's host, or of the target's, at each step of a switchover and of a site move.

use std::{
    fs,
    net::TcpListener,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    namespaces::network::{self, OUTSIDE},
    postgresql::NAME,
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, with_group};

/// The product's lease, plus 15 seconds.
const OUTAGE_MAX: Duration = Duration::from_secs(20);
const OLD: usize = 0;
const TARGET: usize = 1;
const RELEASE_PORT: u16 = 7000;
/// The precheck holds the run until the test has set its pause and listens. The other steps give the hooks a turn.
const HOOKS: &str = "hooks:
  precheck: [{ only: planned, on: old.database, wait.tcp: { host: TEST, port: PORT, every: 50ms } }]
  before_stop: [{ name: Drain, on: old.database, wait.pause: { lasts: 10ms } }]
  after_promote: [{ name: Announce, on: new.database, wait.pause: { lasts: 10ms } }]";
const APPLICATION: &str = "group: web
stateless: true
depends_on: [DATABASE]
primary: e
members: { e: { site: east, hosts: { app: pg1 } }, w: { site: west, hosts: { app: pg2 } } }
hosts: { pg1: { address: OLD }, pg2: { address: TARGET } }
runbooks: { switchover: switchover.yaml, failover: failover.yaml }
";
const APPLICATION_STEPS: &str = "steps:
  - { name: Stop, on: old.app, unreachable: POLICY, wait.pause: { lasts: 10ms } }
  - role.transfer: {}
  - { name: Start, on: new.app, wait.pause: { lasts: 10ms } }
";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    SelfHealing,
    /// Baton manages synchronous replication, but starts no failover and no repair.
    Manual,
    /// Without `self_healing`.
    Classic,
}

/// The step before which the host is lost.
#[derive(Debug, Clone, Copy)]
enum Position {
    Step(usize),
    /// The database's role transfer.
    Transfer,
    AfterTransfer,
}

#[derive(Debug, Clone, Copy)]
struct Scenario {
    mode: Mode,
    servers: usize,
    is_site_move: bool,
}

impl Scenario {
    fn options(self) -> HealingOptions {
        let hooks =
            HOOKS.replace("TEST", &network::address(OUTSIDE).to_string()).replace("PORT", &RELEASE_PORT.to_string());
        HealingOptions {
            overrides: hooks,
            is_automatic: self.mode == Mode::SelfHealing,
            sites: ["east", "west", "west"][..self.servers].to_vec(),
            is_self_healing: self.mode != Mode::Classic,
            ..HealingOptions::default()
        }
    }

    /// Starts the move, and returns each run with each of its steps that is not skipped from the start.
    fn start_move(self, group: &HealingGroup) -> Result<Vec<(String, Value)>> {
        let mut names = vec![NAME];
        if self.is_site_move {
            apply_application(group)?;
            names.push("web");
            group.command(&[
                "switchover",
                "--from",
                "east",
                "--to",
                "west",
                "--member",
                &format!("{NAME}=a2"),
                "--yes",
                "--detach",
            ])?;
        } else {
            group.run("switchover", &["--to", "a2", "--detach"])?;
        }
        let mut steps = Vec::new();
        for name in names {
            let run = read(group, &["status", name])?["open_run"]["id"].as_str().context("no run")?.to_owned();
            let shown = read(group, &["show", &run])?;
            let mut own: Vec<&Value> = shown["steps"].as_array().context("no steps")?.iter().collect();
            own.retain(|step| step["precheck"] != true && step["state"] != "skipped");
            own.dedup_by_key(|step| step["stage"].clone());
            steps.extend(own.into_iter().map(|step| (run.clone(), step.clone())));
        }
        Ok(steps)
    }

    /// Returns the one command that an operator types, if writes do not return without it.
    fn remedy(self, group: &HealingGroup, lost: usize) -> Result<Option<String>> {
        let status = poll_until(RECOVERY_TIMEOUT, "loss of the host", || {
            let status = group.status()?;
            ensure!(
                status["members"][lost]["hosts"][0]["reached_by"].as_array().is_some_and(Vec::is_empty),
                "{status}"
            );
            Ok(status)
        })?;
        let survivor = if self.servers > 2 { MEMBERS[2] } else { MEMBERS[OLD] };
        Ok(match (status["primary"] == MEMBERS[lost], lost) {
            (true, OLD) if self.is_site_move => Some(format!(
                "failover --from east --to west --member {NAME}=a2 --override web:lease=off --yes --detach"
            )),
            (true, OLD) => Some(format!("failover {NAME} --to a2 --yes --detach")),
            (true, _) if self.mode == Mode::Classic => {
                Some(format!("run {NAME} force --to {survivor} --accept-data-loss={NAME} --yes --detach"))
            }
            (true, _) => Some(format!("failover {NAME} --to {survivor} --yes --detach")),
            // Once a classic switchover has turned synchronous replication on again, commits wait for every standby.
            (false, OLD) if self.mode == Mode::Classic && waits_for_old_primary(group)? => {
                Some(format!("run {NAME} synchronous -i on=false --yes"))
            }
            (false, OLD) => None,
            // Classic synchronous replication waits for every standby, so commits would stay blocked after an abort.
            (false, _) if self.mode == Mode::Classic => Some(format!("failover {NAME} --to {survivor} --yes --detach")),
            (false, _) => status["open_run"]["id"].as_str().map(|run| format!("abort {run}")),
        })
    }

    /// Returns false if the move has no step at this position.
    fn interrupt(self, group: &mut HealingGroup, position: Position, lost: usize) -> Result<bool> {
        let steps = self.start_move(group)?;
        let transfer = steps.iter().position(|(_, step)| step["name"] == "role.transfer").context("no transfer")?;
        let index = match position {
            Position::Step(index) => index,
            Position::Transfer => transfer,
            Position::AfterTransfer => transfer + 1,
        };
        let Some((run, step)) = steps.get(index) else { return Ok(false) };
        group.command(&["pause", run, "--before", step["id"].as_str().context("no id")?])?;
        let _release = TcpListener::bind((network::address(OUTSIDE), RELEASE_PORT))?;
        poll_until(RECOVERY_TIMEOUT, "pause", || {
            let shown = read(group, &["show", run])?;
            ensure!(shown["gate"]["kind"] == "pause", "{}", shown["gate"]);
            Ok(())
        })?;
        let cut = Instant::now();
        group.power_off(lost)?;
        // The pause only positions the fault. Its end is refused if Baton has noticed the loss by then.
        if let Err(refusal) = group.command(&["resume", run]) {
            println!("  not resumed: {}", refusal.to_string().trim());
        }
        let remedy = if self.mode == Mode::SelfHealing { None } else { self.remedy(group, lost)? };
        if let Some(command) = &remedy {
            // A classic promotion turns synchronous replication off until the last step, which is why it needs `force`.
            if command.contains("--accept-data-loss") {
                group.clients.accept_loss_of(lost)?;
            }
            // A switchover that only waits for the lease may move the role first.
            if let Err(refusal) = group.command(&command.split(' ').collect::<Vec<_>>()) {
                ensure!(lost == OLD && group.status()?["primary"] == MEMBERS[TARGET], refusal);
            }
        }
        let writer = wait_for_lasting_commit(group, lost)?;
        let outage = group.clients.longest_outage(cut);
        println!(
            "{self:?}: {} lost at {} of {run}: outage {outage:.1?}, then {} after {remedy:?}",
            HOSTS[lost], step["name"], HOSTS[writer]
        );
        ensure!(self.mode != Mode::SelfHealing || outage <= OUTAGE_MAX, "writes returned after {outage:?}");
        group.check_commits(writer)?;
        Ok(true)
    }

    fn interrupt_at(self, position: Position, lost: usize) -> bool {
        let mut has_step = false;
        with_group(&self.options(), |group| {
            let result = self.interrupt(group, position, lost);
            has_step = result.with_context(|| format!("{self:?}, {} lost at {position:?}", HOSTS[lost]))?;
            Ok(())
        });
        has_step
    }

    /// Returns false if the move has no step at this position.
    fn lose_either_host_at(self, position: Position) -> bool {
        self.interrupt_at(position, OLD) && self.interrupt_at(position, TARGET)
    }
}

fn read(group: &HealingGroup, arguments: &[&str]) -> Result<Value> {
    let output = group.cluster.baton(&[arguments, &["-o", "json"]].concat())?;
    serde_json::from_slice(&output.stdout).with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

fn waits_for_old_primary(group: &HealingGroup) -> Result<bool> {
    Ok(group.query(TARGET, "current_setting('synchronous_standby_names')")?.contains(HOSTS[OLD]))
}

fn apply_application(group: &HealingGroup) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = APPLICATION
        .replace("DATABASE", NAME)
        .replace("OLD", &group.servers[OLD].address)
        .replace("TARGET", &group.servers[TARGET].address);
    let steps = |policy| APPLICATION_STEPS.replace("POLICY", policy);
    fs::write(directory.path().join("web.yaml"), file)?;
    fs::write(directory.path().join("switchover.yaml"), format!("runbook: switchover\n{}", steps("fail")))?;
    fs::write(directory.path().join("failover.yaml"), format!("runbook: failover\nkind: forced\n{}", steps("skip")))?;
    group.command(&["apply", directory.path().join("web.yaml").to_str().context("not UTF-8")?]).map(drop)
}

/// Waits for a commit that is sent when no run is about to stop the primary, and returns its host.
fn wait_for_lasting_commit(group: &HealingGroup, lost: usize) -> Result<usize> {
    poll_until(RECOVERY_TIMEOUT, "end of the move", || {
        let status = group.status()?;
        let (run, primary) = (&status["open_run"], &status["primary"]);
        let is_moving = !run.is_null() && run["kind"] != "maintenance" && *primary == MEMBERS[OLD];
        ensure!(*primary != MEMBERS[lost] && !is_moving, "{primary} is primary during {run}");
        Ok(())
    })?;
    group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)
}

const SELF_HEALING: Scenario = Scenario { mode: Mode::SelfHealing, servers: 3, is_site_move: false };

mod long {
    use super::*;

    const PAIR: Scenario = Scenario { servers: 2, ..SELF_HEALING };
    const SITE_MOVE: Scenario = Scenario { is_site_move: true, ..SELF_HEALING };
    const MANUAL_SITE_MOVE: Scenario = Scenario { mode: Mode::Manual, ..SITE_MOVE };
    const CLASSIC: Scenario = Scenario { mode: Mode::Classic, ..SELF_HEALING };

    macro_rules! position_tests {
        ($($name:ident: $scenario:expr, $position:expr;)*) => {$(
            #[test]
            fn $name() {
                assert!($scenario.lose_either_host_at($position), "the move has no such step");
            }
        )*};
    }

    position_tests! {
        switchover_survives_loss_at_step_0: SELF_HEALING, Position::Step(0);
        switchover_survives_loss_at_step_1: SELF_HEALING, Position::Step(1);
        switchover_survives_loss_at_step_2: SELF_HEALING, Position::Step(2);
        switchover_survives_loss_at_step_3: SELF_HEALING, Position::Step(3);
        switchover_survives_loss_at_step_4: SELF_HEALING, Position::Step(4);
        switchover_survives_loss_at_step_5: SELF_HEALING, Position::Step(5);
        switchover_survives_loss_at_step_6: SELF_HEALING, Position::Step(6);
        switchover_survives_loss_at_step_7: SELF_HEALING, Position::Step(7);
        switchover_survives_loss_at_step_8: SELF_HEALING, Position::Step(8);
        switchover_survives_loss_at_step_9: SELF_HEALING, Position::Step(9);
        switchover_survives_loss_at_step_10: SELF_HEALING, Position::Step(10);
        switchover_survives_loss_at_step_11: SELF_HEALING, Position::Step(11);
        pair_survives_loss_before_transfer: PAIR, Position::Transfer;
        pair_survives_loss_after_transfer: PAIR, Position::AfterTransfer;
        site_move_survives_loss_before_transfer: SITE_MOVE, Position::Transfer;
        manual_site_move_needs_one_command_before_transfer: MANUAL_SITE_MOVE, Position::Transfer;
        manual_site_move_needs_one_command_after_transfer: MANUAL_SITE_MOVE, Position::AfterTransfer;
        classic_switchover_needs_one_command_before_transfer: CLASSIC, Position::Transfer;
        classic_switchover_needs_one_command_after_transfer: CLASSIC, Position::AfterTransfer;
        classic_switchover_needs_one_command_before_last_step: CLASSIC, Position::Step(11);
    }

    fn interrupt_from(scenario: Scenario, mut index: usize) {
        while scenario.lose_either_host_at(Position::Step(index)) {
            index += 1;
        }
    }

    #[test]
    fn switchover_survives_loss_at_later_steps() {
        interrupt_from(SELF_HEALING, 12);
    }

    #[test]
    #[ignore = "builds about 100 installations: tests/long positions"]
    fn other_moves_survive_loss_at_each_step() {
        std::thread::scope(|scope| {
            for scenario in [PAIR, SITE_MOVE, MANUAL_SITE_MOVE, CLASSIC] {
                scope.spawn(move || interrupt_from(scenario, 0));
            }
        });
    }

    #[test]
    fn classic_pair_returns_to_stopped_primary_after_loss_of_target() {
        Scenario { mode: Mode::Classic, servers: 2, is_site_move: false }.interrupt_at(Position::Step(6), TARGET);
    }

    mod release {
        use super::*;

        position_tests! {
            site_move_survives_loss_after_transfer: SITE_MOVE, Position::AfterTransfer;
        }
    }
}
