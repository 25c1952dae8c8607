//! The Data Mover story: replication stops and a main component dies, so an operator must accept the data loss of the
//! failover. An old component is started by hand, a second component dies, and the role moves back. Then the repository
//! dies, and Baton fails over by itself. The checks use the client's record, the repositories' rows and the services'
//! own journals.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

use super::{Show, Teller, command};
use crate::{
    cluster::until,
    data_mover::{
        Client, Fault, Installation, Side,
        client::Record,
        installation::{ACCEPT_DATA_LOSS, NAME},
        judge,
        side::{AGENT, BROKER, COPIES, DAEMON, DSA, PROPERTIES, REST, SYNC},
    },
    horizon::properties,
};

/// How long an expected event may take.
const WITHIN: Duration = Duration::from_secs(60);

/// Tells the whole story.
pub async fn tell(lab: &mut Installation, teller: &mut Teller, show: Show) -> Result<()> {
    configured(lab, teller, show).await?;
    let client = lab.start_client()?;
    synchronized(lab, teller, &client, Side::Primary).await?;

    teller.chapter("Synchronization dies, and a moment later the daemon on dm1");
    unsynchronized(lab, teller, &client).await?;
    fails_over_after_acceptance(lab, teller, show, Fault::Daemon)?;
    let lost = failed_over(lab, teller, &client, 2).await?;
    limited(lab, teller)?;

    teller.chapter("The daemon on dm1 is started by hand, while dm2 is active");
    started_by_hand(lab, teller, DAEMON).await?;

    teller.chapter("The daemon on dm2 dies too");
    no_second_failover(lab, teller, &client).await?;

    switched_back(lab, teller, show, &client, &lost, 3).await?;
    synchronized(lab, teller, &client, Side::Primary).await?;

    teller.chapter("Armed again: the repository on dm1 dies");
    fails_over(lab, teller, show, Fault::Repository)?;
    failed_over(lab, teller, &client, 4).await?;
    let limited = command::group(&lab.cluster, NAME)?["automatic"]["limited"].clone();
    let seen = format!("by {}: {}", limited["by"], limited["why"]);
    teller.check("automatic failover is off until the next switchback", limited["by"].is_string(), seen);
    verdict(teller, &client.stop().await?, 4);
    Ok(())
}

/// Kills a component of the active primary side, and waits until Baton fails over by itself.
pub fn fails_over(lab: &Installation, teller: &mut Teller, show: Show, fault: Fault) -> Result<()> {
    lab.wait_for_standby("ready", "")?;
    let before = command::newest_run(&lab.cluster, NAME)?;
    lab.world.strike(Side::Primary, fault)?;
    teller.say(&format!("SIGKILL: {}", fault.words()));
    let run = command::by_itself(&lab.cluster, teller, show, NAME, before.as_deref(), WITHIN)?;
    let view = lab.cluster.json(&["show", &run])?;
    teller.check("a failover began by itself", view["runbook"] == "failover", run);
    Ok(())
}

/// Kills a component of the primary side while replication is cut. Baton must leave the decision to an operator.
fn fails_over_after_acceptance(lab: &Installation, teller: &mut Teller, show: Show, fault: Fault) -> Result<()> {
    let reason = lab.wait_for_standby("not_ready", "with the primary up")?;
    teller.say(&format!("baton status: the secondary repository is not ready: {reason}"));
    let before = command::newest_run(&lab.cluster, NAME)?;
    lab.world.strike(Side::Primary, fault)?;
    teller.say(&format!("SIGKILL: {}", fault.words()));
    let alert = lab.wait_for_missed_failover("not ready")?;
    teller.check("no automatic failover, and an alert", command::newest_run(&lab.cluster, NAME)? == before, alert);
    let arguments = ["failover", NAME, ACCEPT_DATA_LOSS, "--reason", "the last jobs can be submitted again"];
    command::run(&lab.cluster, teller, show, &arguments).map(drop)
}

/// Checks that `baton status` calls the group limited.
fn limited(lab: &Installation, teller: &mut Teller) -> Result<()> {
    let said = command::look(&lab.cluster, teller, Show::Quiet, &["status", NAME])?;
    let lines: Vec<&str> = said.lines().filter(|line| line.starts_with('!')).collect();
    lines.iter().for_each(|line| teller.say(&format!("  {line}")));
    let is_limited = lines.iter().any(|line| line.contains("limited"));
    teller.check("the group is limited", is_limited, format!("{} alerts in status", lines.len()));
    Ok(())
}

/// Starts a service of the old side by hand. Its own agent must stop it.
async fn started_by_hand(lab: &Installation, teller: &mut Teller, service: &str) -> Result<()> {
    let noted = lab.world.effects()?.len();
    teller.say(&format!("# service {service} start, on dm1"));
    lab.world.start_service("dm1", service).await?;
    let begun = Instant::now();
    stopped(lab, "dm1", service)?;
    let took = begun.elapsed();
    let effects = lab.world.effects()?.split_off(noted);
    let verbs: Vec<&str> = effects
        .iter()
        .filter(|(machine, what, _)| machine == "dm1" && what == service)
        .map(|one| one.2.as_str())
        .collect();
    teller.check(
        "it is stopped by its own agent",
        verbs.first() == Some(&"start"),
        format!("{}, {:.1} s after its start", verbs.join(", "), took.as_secs_f32()),
    );
    let alert = until(WITHIN, "alert", || {
        let group = command::group(&lab.cluster, NAME)?;
        let mut alerts = group["alerts"].as_array().into_iter().flatten();
        alerts.rfind(|alert| alert["host"] == "dm1").cloned().context("no alert of dm1")
    })?;
    teller.check("and says so", true, alert["what"].as_str().unwrap_or_default());
    nothing(lab, teller, Side::Primary);
    Ok(())
}

/// While the group is limited it does not fail over again, however long the outage lasts. A person starts what has
/// died.
async fn no_second_failover(lab: &Installation, teller: &mut Teller, client: &Client) -> Result<()> {
    let before = command::newest_run(&lab.cluster, NAME)?;
    lab.world.strike(Side::Secondary, Fault::Daemon)?;
    // Both sides refuse jobs for several times as long as the first failover took to begin.
    client.was_refused(400, WITHIN).await?;
    let after = command::newest_run(&lab.cluster, NAME)?;
    teller.check(
        "no second failover",
        before == after,
        format!("the newest run is still {}", after.unwrap_or_default()),
    );
    nothing(lab, teller, Side::Primary);
    limited(lab, teller)?;
    teller.say(&format!("# service {DAEMON} start, on dm2"));
    lab.world.fleet.service("dm2", DAEMON, "start").await?;
    let served = client.has_written("dm2", 5, WITHIN).await?;
    teller.check("clients are served by dm2 again", served.epoch == 2, "5 jobs acknowledged");
    Ok(())
}

/// Brings the primary side into service. Before this, services run on both sides in no particular state.
pub async fn configured(lab: &Installation, teller: &mut Teller, show: Show) -> Result<()> {
    teller.chapter("Configured: the primary servers are active, nothing runs on the secondary ones");
    for side in Side::BOTH {
        lab.world.start(side).await?;
    }
    teller.say(&format!("before: {}", lab.world.running().join(", ")));
    let noted = lab.world.effects()?.len();
    command::run(&lab.cluster, teller, show, &["run", NAME, "configure", "--reason", "the lab's first day"])?;
    let effects = lab.world.effects()?.split_off(noted);
    active(lab, teller, Side::Primary, 1).await?;
    let restarted = |service: &str| {
        let verbs: Vec<&str> = effects
            .iter()
            .filter(|(machine, what, _)| machine == "dm1" && what == service)
            .map(|(.., verb)| verb.as_str())
            .collect();
        verbs == ["stop", "start"]
    };
    let all = [BROKER, DSA, DAEMON, REST].into_iter().all(restarted);
    teller.check("services were stopped and restarted on dm1", all, "by their own journals");
    // Synchronization already ran there, and goes on.
    in_order(teller, &effects, &[REST]);
    synchronization(lab, teller, Some(Side::Primary));
    lab.arm()
}

/// Checks the order on the primary side: ActiveMQ was started first, then everything that connects to it in any order,
/// then the services in `last`.
fn in_order(teller: &mut Teller, effects: &[(String, String, String)], last: &[&str]) {
    let order = order(effects, Side::Primary);
    let seen: Vec<&str> = order.iter().map(String::as_str).collect();
    let between = seen.strip_prefix([BROKER].as_slice()).and_then(|rest| rest.strip_suffix(last));
    let between: BTreeSet<&str> = between.into_iter().flatten().copied().collect();
    teller.check("started in order", between == BTreeSet::from([DSA, AGENT, DAEMON]), seen.join(", "));
}

/// The services that were started on a side, in order. Each counts once, even if it has several machines.
fn order(effects: &[(String, String, String)], side: Side) -> Vec<String> {
    let mut order: Vec<String> = Vec::new();
    for (machine, service, verb) in effects {
        if verb == "start" && side.machines().contains(&machine.as_str()) && !order.contains(service) {
            order.push(service.clone());
        }
    }
    order
}

/// Checks that one side works and the other does not, from its settings, processes and pages.
async fn active(lab: &Installation, teller: &mut Teller, side: Side, epoch: u64) -> Result<()> {
    let of = |side| -> Result<(Option<String>, Option<String>)> {
        let text = lab.world.properties(side)?;
        Ok((properties::value(&text, "cluster.mode"), properties::value(&text, "cluster.epoch")))
    };
    let (mode, written) = of(side)?;
    let ok = mode.as_deref() == Some("active") && written == Some(epoch.to_string());
    teller.check(
        &format!("{} is noted as active", side.server()),
        ok,
        format!(
            "{PROPERTIES}: mode {}, epoch {}",
            mode.as_deref().unwrap_or("none"),
            written.as_deref().unwrap_or("none")
        ),
    );
    let running = lab.world.running_on(side);
    let needed = [BROKER, DSA, DAEMON, REST].map(|service| format!("{}/{service}", side.server()));
    let agents = side.agents().map(|machine| format!("{machine}/{AGENT}"));
    let missing: Vec<&String> = needed.iter().chain(&agents).filter(|name| !running.contains(name)).collect();
    teller.check(&format!("everything runs on the {} servers", side.name()), missing.is_empty(), running.join(", "));
    nothing(lab, teller, side.other());
    let group = command::group(&lab.cluster, NAME)?;
    teller.check(
        "the role",
        group["primary"] == side.name() && group["epoch"] == epoch,
        format!("{} in epoch {}", group["primary"], group["epoch"]),
    );
    Ok(())
}

/// Checks that nothing of Data Mover runs on a side.
pub fn nothing(lab: &Installation, teller: &mut Teller, side: Side) {
    let running = lab.world.running_on(side);
    let seen = if running.is_empty() { "no process".to_owned() } else { running.join(", ") };
    teller.check(&format!("nothing runs on the {} servers", side.name()), running.is_empty(), seen);
}

fn synchronization(lab: &Installation, teller: &mut Teller, from: Option<Side>) {
    let on: Vec<&str> =
        Side::BOTH.iter().map(|side| side.server()).filter(|server| lab.world.fleet.runs(server, SYNC)).collect();
    let expected: Vec<&str> = from.iter().map(|side| side.server()).collect();
    let seen =
        if on.is_empty() { "dmsync runs nowhere".to_owned() } else { format!("dmsync runs on {}", on.join(", ")) };
    teller.check(if from.is_some() { "synchronization is on" } else { "synchronization is off" }, on == expected, seen);
}

/// Checks that a job that was just accepted arrives in the other repository.
pub async fn synchronized(lab: &Installation, teller: &mut Teller, client: &Client, from: Side) -> Result<()> {
    let fresh = client.has_written(from.server(), 10, WITHIN).await?;
    let mut arrived = false;
    for _ in 0..200 {
        arrived = lab.world.repository(from.other()).jobs().await?.contains_key(&fresh.number);
        if arrived {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    teller.check(
        "a job that was just acknowledged arrives in the other repository",
        arrived,
        format!("job {}, from {} to {}", fresh.number, from.server(), from.other().server()),
    );
    Ok(())
}

/// Cuts the replication, and lets dm1 accept jobs that no other repository has. A failover loses them.
pub async fn unsynchronized(lab: &Installation, teller: &mut Teller, client: &Client) -> Result<()> {
    lab.world.cut_replication().await?;
    client.has_written(Side::Primary.server(), 10, WITHIN).await?;
    let waiting = lab.world.unsynchronized().await?;
    teller.check("jobs wait to be synchronized", waiting >= 10, format!("{waiting} on dm1"));
    Ok(())
}

/// Checks that only the secondary side works, and that clients are served. Returns the jobs that the old side accepted
/// and the new one does not have.
pub async fn failed_over(
    lab: &Installation,
    teller: &mut Teller,
    client: &Client,
    epoch: u64,
) -> Result<BTreeSet<i64>> {
    let side = Side::Secondary;
    active(lab, teller, side, epoch).await?;
    synchronization(lab, teller, None);
    let first = client.has_written(side.server(), 10, WITHIN).await?;
    let record = client.record();
    teller.check("clients are served by dm2", first.epoch == epoch as i64, "10 jobs acknowledged");
    let outage = judge::outage(&record.acknowledged, epoch as i64).context("both sides have served")?;
    teller.outage("failover to dm2", outage);
    verdict(teller, &record, epoch);
    let key = lab.world.repository(side).add_event("failed over").await;
    let seen = key.as_ref().map_or_else(|error| format!("{error:#}"), |key| format!("key {key}"));
    teller.check("the first insert with a serial key succeeds on dm2", key.is_ok(), seen);
    no_synchronization_alert(lab, teller)?;
    let kept = judge::kept(&record.acknowledged, &lab.world.repository(side).jobs().await?);
    let of_before = record.acknowledged.iter().filter(|one| one.epoch == epoch as i64 - 1);
    let lost: BTreeSet<i64> = of_before.map(|one| one.number).filter(|number| kept.missing.contains(number)).collect();
    // The jobs that arrived must be unchanged. Those that replication had not carried yet are missing, and are counted.
    teller.check(
        "what dm2 has is as it was acknowledged",
        kept.altered.is_empty() && kept.present > 0,
        format!(
            "{} jobs are there; lost are {} that dm1 acknowledged and nobody had synchronized yet",
            kept.present,
            lost.len()
        ),
    );
    Ok(lost)
}

/// The vendor's procedure leaves synchronization off after a failover, so that is no alert.
fn no_synchronization_alert(lab: &Installation, teller: &mut Teller) -> Result<()> {
    until(WITHIN, "failed probe of sync on dm2", || {
        let group = command::group(&lab.cluster, NAME)?;
        let mut components = group["components"].as_array().into_iter().flatten();
        let has_failed =
            components.any(|one| one["component"] == "sync" && one["host"] == "dm2" && one["health"] == "failed");
        ensure!(has_failed, "{}", group["components"]);
        Ok(())
    })?;
    let is_false = |key: &String| ["/sync", "/replication", "/standby", "/drift"].iter().any(|part| key.contains(part));
    let alerts: Vec<String> = lab.alerts()?.into_keys().collect();
    teller.check("no alert about synchronization", !alerts.iter().any(is_false), alerts.join(", "));
    Ok(())
}

/// Checks from the client's record that one side was active at a time.
pub fn verdict(teller: &mut Teller, record: &Record, epochs: u64) {
    let verdict = judge::judge(&record.acknowledged);
    let last = verdict.tenures.iter().map(|tenure| tenure.epoch).max();
    teller.check(
        "one active at a time, by the client's record",
        verdict.faults.is_empty() && last == Some(epochs as i64),
        verdict.summary(),
    );
}

/// Checks that everything is back in its original state. `lost` are the jobs that the failover lost.
pub async fn switched_back(
    lab: &Installation,
    teller: &mut Teller,
    show: Show,
    client: &Client,
    lost: &BTreeSet<i64>,
    epoch: u64,
) -> Result<()> {
    teller.chapter("Switched back: the repository is copied and compared, then the role moves");
    lab.world.mend_replication().await?;
    let noted = lab.world.effects()?.len();
    command::run(&lab.cluster, teller, show, &["run", NAME, "switchback", "--reason", "dm1 is repaired"])?;
    active(lab, teller, Side::Primary, epoch).await?;
    synchronization(lab, teller, Some(Side::Primary));
    let effects = lab.world.effects()?.split_off(noted);
    in_order(teller, &effects, &[REST, SYNC]);
    client.has_written(Side::Primary.server(), 10, WITHIN).await?;
    let record = client.record();
    let outage = judge::outage(&record.acknowledged, epoch as i64).context("both sides have served")?;
    teller.outage("switchback to dm1", outage);
    let (home, away) =
        (lab.world.repository(Side::Primary).jobs().await?, lab.world.repository(Side::Secondary).jobs().await?);
    // The jobs of earlier epochs must be the same on both sides.
    let of_before = |jobs: &BTreeMap<i64, _>| -> BTreeMap<i64, _> {
        jobs.iter()
            .filter(|(_, job): &(_, &crate::data_mover::repository::Job)| job.epoch < epoch as i64)
            .map(|(number, job)| (*number, job.clone()))
            .collect()
    };
    let (ours, theirs) = (of_before(&home), of_before(&away));
    teller.check(
        "both repositories hold the same",
        ours == theirs && !ours.is_empty(),
        format!("{} jobs of earlier epochs on dm1, {} on dm2", ours.len(), theirs.len()),
    );
    let kept = judge::kept(&record.acknowledged, &home);
    let more: BTreeSet<i64> = kept.missing.difference(lost).copied().collect();
    teller.check(
        "the way back lost nothing",
        more.is_empty() && kept.altered.is_empty(),
        format!("{} jobs are there, missing are the {} that the failover had lost", kept.present, kept.missing.len()),
    );
    let epoch_before = epoch - 1;
    let copy = lab.world.fleet.machine("dm1").path(COPIES).join(format!("{epoch_before}-kept.dump"));
    let printed = Command::new(lab.programs().of_postgres("pg_restore"))
        .args(["--data-only", "--table=job", "--file=-"])
        .arg(&copy)
        .output()
        .context("run pg_restore")?;
    let text = String::from_utf8_lossy(&printed.stdout).into_owned();
    let there: BTreeSet<i64> = text.lines().filter_map(|line| line.split('\t').next()?.parse().ok()).collect();
    let of_dm1 = |number: &&i64| record.acknowledged.iter().any(|one| one.number == **number && one.host == "dm1");
    let gone: Vec<&i64> = lost.iter().filter(of_dm1).filter(|number| !there.contains(number)).collect();
    teller.check(
        "what the failover had lost is kept in a file",
        printed.status.success() && gone.is_empty() && !there.is_empty(),
        format!("{}: {} jobs, {} lost ones missing", copy.display(), there.len(), gone.len()),
    );
    Ok(())
}

/// Waits until a service has stopped.
pub fn stopped(lab: &Installation, machine: &str, service: &str) -> Result<()> {
    until(WITHIN, "end of the service", || {
        ensure!(!lab.world.fleet.runs(machine, service), "{machine}/{service} runs");
        Ok(())
    })
}
