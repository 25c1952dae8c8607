//! The Horizon DaaS demo scenario. The primary appliances (Horizon's virtual machines) die, and the secondaries take
//! over. A separate promotion step then records the secondaries as primary in Horizon's own database. The old primaries
//! rejoin as standbys, and a planned switchover makes them primary again.
//!
//! The checks use the clients' own record of acknowledged commits.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use baton_test_kit::poll::poll_until;
use futures::future::join_all;

use crate::{
    horizon::{
        ApplianceDatabase, HorizonOrganization, PositionInAppliancePair, power::ApplianceBootOptions, verification,
    },
    installation::{HorizonInstallation, ledger_database_name},
    ledger::{self, LedgerWriter},
    story::{
        ScenarioReporter,
        command::{self, PRIMARY_IS_OFF, find_group},
    },
};

pub use command::RunOutputVerbosity;

/// Timeout for any expected event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn run_scenario(
    installation: &mut HorizonInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    run_rounds(installation, reporter, show, 1).await
}

/// Repeats the scenario on the same appliances, to check that state left by one round does not break the next.
pub async fn run_rounds(
    installation: &mut HorizonInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    rounds: u64,
) -> Result<()> {
    reporter.chapter("Clients write to every database");
    let writers = installation.start_writers();
    wait_for_writes(&writers, 60).await?;
    for round in 0..rounds {
        run_round(installation, reporter, show, &writers, 1 + 2 * round).await?;
    }
    for (_, writer) in writers {
        writer.stop().await?;
    }
    Ok(())
}

/// Runs one round: failover, rejoin and switchback.
async fn run_round(
    installation: &mut HorizonInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    writers: &BTreeMap<String, LedgerWriter>,
    first_epoch: u64,
) -> Result<()> {
    let organizations = installation.organizations();
    let before = installation.properties()?;

    reporter.chapter("Every database replicates from A to B");
    let mut lost_earlier = MissingRowsByDatabase::new();
    for organization in &organizations {
        check_capabilities(installation, reporter, *organization, PositionInAppliancePair::A).await?;
        expect_ready_standby(installation, reporter, installation.group(*organization), "b");
        // Remember the rows that earlier rounds lost, so that they are not attributed to this round.
        lost_earlier.extend(missing_on(installation, *organization, PositionInAppliancePair::A).await?);
    }

    reporter.chapter("The primary appliances lose power");
    let lost_ms = now_ms();
    for organization in &organizations {
        let appliance = installation.world.appliance(*organization, PositionInAppliancePair::A).clone();
        let died = installation.world.crash(&appliance, &[])?;
        installation.cluster.kill_agent(&appliance.name);
        installation.clear_primary(*organization)?;
        reporter.log(&format!("{}: {died} processes died", appliance.name));
    }

    for organization in &organizations {
        let group = installation.group(*organization);
        reporter.chapter(&format!("Failover of {group}"));
        let accept = format!("--accept-data-loss={group}");
        let mut arguments =
            vec!["failover", group, &accept, PRIMARY_IS_OFF, "--reason", "the primary appliance is dead"];
        // Make the service provider's failover permanent at once, by also recording the new primary in Horizon's
        // database (promotion). The tenant's promotion happens later, in a separate run.
        if *organization == HorizonOrganization::Provider {
            arguments.extend(["-i", "permanent=true"]);
        }
        let run = run(installation, reporter, show, &arguments)?;
        installation.set_primary(*organization, PositionInAppliancePair::B)?;
        expect_primary(installation, reporter, *organization, PositionInAppliancePair::B, first_epoch + 1)?;
        reporter.log(&format!(
            "clients write to {} from now on ({run})",
            installation.world.appliance(*organization, PositionInAppliancePair::B).name
        ));
        check_services(installation, reporter, *organization, PositionInAppliancePair::B).await?;
        properties_after_failover(installation, reporter, *organization, &before)?;
    }
    let counts = acknowledged_counts(writers);
    until_writes(writers, &counts, 20).await?;
    reporter.check("new writes go to the new primaries", true, "every client had 20 commits acknowledged");
    for organization in &organizations {
        let label = format!("failover of {}, one group after the other", installation.group(*organization));
        record_outage(installation, reporter, *organization, &label, lost_ms)?;
    }

    for organization in &organizations {
        let group = installation.group(*organization);
        reporter.chapter(&format!("Promotion of {group}"));
        if *organization == HorizonOrganization::Tenant {
            // The dependency tells the runbook which appliance is the provider's primary since the failover.
            let dependency = format!("depends_on: [{}]", installation.group(HorizonOrganization::Provider));
            installation.group_file(*organization).apply_overrides(&installation.cluster, &dependency)?;
            let arguments = ["run", group, "promote", "--reason", "make it permanent"];
            run(installation, reporter, show, &arguments)?;
        }
        check_capabilities(installation, reporter, *organization, PositionInAppliancePair::B).await?;
        check_vendor_row(installation, reporter, *organization, PositionInAppliancePair::B).await?;
    }

    for organization in &organizations {
        let group = installation.group(*organization);
        reporter.chapter(&format!("The old primary of {group} restarts"));
        let appliance = installation.world.appliance(*organization, PositionInAppliancePair::A).clone();
        installation.world.boot(&appliance, ApplianceBootOptions::EVERYTHING).await?;
        installation.cluster.start_agent(installation.world.registry(), &appliance.name)?;
        installation.cluster.wait_for_agents(&[&appliance.name], EVENT_TIMEOUT)?;
        reporter.log(&format!("{} has booted with all its previous services", appliance.name));
        expect_split_brain_alert(installation, reporter, group);
        let mut lost = missing(installation, *organization).await?;
        for (database_name, keys) in &mut lost {
            keys.retain(|key| !lost_earlier.get(database_name).is_some_and(|before| before.contains(key)));
        }
        let id = run(
            installation,
            reporter,
            show,
            &["run", group, "rejoin", "-i", "member=a", "--reason", "bring it back as a standby"],
        )?;
        check_lost_rows(installation, reporter, *organization, &id, &lost).await?;
        check_replication(installation, reporter, *organization, PositionInAppliancePair::B).await?;
    }

    let mut moved_ms = Vec::new();
    for organization in &organizations {
        let group = installation.group(*organization);
        reporter.chapter(&format!("Planned switchover of {group} back to the original primary"));
        expect_ready_standby(installation, reporter, group, "a");
        let lost_before = missing(installation, *organization).await?;
        moved_ms.push((*organization, now_ms()));
        let clients = installation.follow_services(*organization, PositionInAppliancePair::A);
        run(installation, reporter, show, &["switchover", group, "--to", "a", "--reason", "home again"])?;
        clients.await??;
        expect_primary(installation, reporter, *organization, PositionInAppliancePair::A, first_epoch + 2)?;
        check_services(installation, reporter, *organization, PositionInAppliancePair::A).await?;
        check_replication(installation, reporter, *organization, PositionInAppliancePair::A).await?;
        let lost_after = missing_on(installation, *organization, PositionInAppliancePair::A).await?;
        let same = lost_before.iter().all(|(database_name, keys)| lost_after.get(database_name) == Some(keys));
        reporter.check(
            &format!("{group}: the planned switchover lost no rows"),
            same,
            format!("{} rows missing before, {} after", count(&lost_before), count(&lost_after)),
        );
    }
    let counts = acknowledged_counts(writers);
    until_writes(writers, &counts, 20).await?;
    reporter.check("new writes go to the original primaries", true, "every client had 20 commits acknowledged");
    for (organization, since_ms) in moved_ms {
        let label = format!("switchover of {}", installation.group(organization));
        record_outage(installation, reporter, organization, &label, since_ms)?;
    }
    Ok(())
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Records the longest write outage of any of the organisation's databases. Only outages that ended after `since_ms`
/// count.
///
/// The measured time depends on when the test clients move to the new primary. In a switchover, they move as soon as
/// Horizon's main service, `dtService`, runs there. In a failover, they move only after the whole runbook has finished.
fn record_outage(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    label: &str,
    since_ms: i64,
) -> Result<()> {
    let entries = installation.ledger.entries()?;
    let databases = installation.world.appliance(organization, PositionInAppliancePair::A).databases();
    let all = databases
        .iter()
        .flat_map(|database| ledger::outages(&entries, &ledger_database_name(organization, *database), 0));
    let longest_ms = all.filter(|outage| outage.to_ms > since_ms).map(|outage| outage.to_ms - outage.from_ms).max();
    reporter.outage(label, Duration::from_millis(longest_ms.unwrap_or(0).unsigned_abs()));
    Ok(())
}

/// Runs a runbook to completion with `baton`. Returns the run ID.
pub fn run(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    arguments: &[&str],
) -> Result<String> {
    command::run(&installation.cluster, reporter, show, arguments)
}

fn expect_primary(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    side: PositionInAppliancePair,
    epoch: u64,
) -> Result<()> {
    let group = installation.group(organization);
    let status = installation.cluster.json(&["status", group])?;
    let view = find_group(&status, group).context("the group is missing from the status output")?;
    let expected = if side == PositionInAppliancePair::A { "a" } else { "b" };
    let ok = view["primary"] == expected && view["epoch"] == epoch;
    reporter.check(
        &format!("{group}: primary and epoch"),
        ok,
        format!("{} in epoch {}", view["primary"], view["epoch"]),
    );
    Ok(())
}

fn expect_ready_standby(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    group: &str,
    member: &str,
) {
    let ready = poll_until(EVENT_TIMEOUT, "ready standby", || {
        let view = command::group(&installation.cluster, group)?;
        let mut members = view["members"].as_array().into_iter().flatten();
        let replication = &members.find(|view| view["name"] == member).context("no such member")?["replication"];
        ensure!(replication["assessment"] == "ready", "{replication}");
        Ok(format!("{member} is ready"))
    });
    reporter.check(
        &format!("{group}: standby readiness"),
        ready.is_ok(),
        ready.unwrap_or_else(|error| format!("{error:#}")),
    );
}

fn expect_split_brain_alert(installation: &HorizonInstallation, reporter: &mut ScenarioReporter, group: &str) {
    let alert = poll_until(EVENT_TIMEOUT, "split-brain alert", || {
        let status = installation.cluster.json(&["status", group])?;
        let mut texts = status["matters"].as_array().into_iter().flatten().filter_map(|alert| alert["says"].as_str());
        texts.find(|text| text.contains("TWO ACTIVE")).map(str::to_owned).context("status has no such alert")
    });
    reporter.check(&format!("{group}: split brain"), alert.is_ok(), alert.unwrap_or_else(|error| format!("{error:#}")));
}

async fn check_services(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    side: PositionInAppliancePair,
) -> Result<()> {
    let appliance = installation.world.appliance(organization, side);
    for service in crate::horizon::appliance::ApplianceService::ALL {
        let body = installation.world.wait_until_ready(appliance, service, Duration::from_secs(30)).await?;
        let ok = body.contains(&appliance.server().to_string());
        reporter.check(&format!("{} of {}", service.name(), appliance.name), ok, body.trim());
    }
    Ok(())
}

async fn check_capabilities(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    side: PositionInAppliancePair,
) -> Result<()> {
    // Find the service provider's current primary, because only its fabric database (`fdb`) lists all appliances.
    let provider_group = installation.group(HorizonOrganization::Provider);
    let status = installation.cluster.json(&["status", provider_group])?;
    let primary = find_group(&status, provider_group).map(|view| view["primary"].clone()).unwrap_or_default();
    let provider = installation.world.appliance(
        HorizonOrganization::Provider,
        if primary == "a" { PositionInAppliancePair::A } else { PositionInAppliancePair::B },
    );
    let holders = verification::primaries(&installation.world.superuser(provider, ApplianceDatabase::Fdb)).await?;
    let expected = &installation.world.appliance(organization, side).name;
    let observed = holders.get(&organization.id()).cloned().unwrap_or_default();
    reporter.check(
        &format!("capabilities 192 of organisation {}", organization.id()),
        observed == [expected.clone()],
        format!("held by {}", observed.join(", ")),
    );
    Ok(())
}

async fn check_vendor_row(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    side: PositionInAppliancePair,
) -> Result<()> {
    let appliance = installation.world.appliance(organization, side);
    let rows = verification::vendor_rows(&installation.world.superuser(appliance, ApplianceDatabase::Fdb)).await?;
    let ok = rows.len() == 1
        && rows[0].set_id == 1
        && rows[0].set_comment == "All tables and Sequences"
        && rows[0].local_id == 1
        && rows[0].master_node;
    reporter.check(&format!("the vendor's row on {}", appliance.name), ok, format!("{rows:?}"));
    Ok(())
}

/// Checks, without using Baton, that a fresh row replicates from the appliance `side` to its peer.
async fn check_replication(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    side: PositionInAppliancePair,
) -> Result<()> {
    let other =
        if side == PositionInAppliancePair::A { PositionInAppliancePair::B } else { PositionInAppliancePair::A };
    let (origin, subscriber) =
        (installation.world.appliance(organization, side), installation.world.appliance(organization, other));
    let databases = origin.databases();
    let verified = join_all(databases.iter().map(|database| installation.world.verify(origin, subscriber, *database)));
    for (database, verified) in databases.iter().zip(verified.await) {
        let label = format!("{} replicates {} to {}", origin.name, database.name(), subscriber.name);
        match verified {
            Ok(took) => reporter.check(&label, true, format!("a fresh row arrived after {:.1} s", took.as_secs_f32())),
            Err(error) => reporter.check(&label, false, error.to_string()),
        }
    }
    Ok(())
}

/// The rows that were acknowledged to a client but are missing on a server, by database. Each row is identified by its
/// table name and row number.
type MissingRowsByDatabase = BTreeMap<String, Vec<(String, i64)>>;

fn count(missing: &MissingRowsByDatabase) -> usize {
    missing.values().map(Vec::len).sum()
}

async fn missing(
    installation: &HorizonInstallation,
    organization: HorizonOrganization,
) -> Result<MissingRowsByDatabase> {
    missing_on(installation, organization, PositionInAppliancePair::B).await
}

async fn missing_on(
    installation: &HorizonInstallation,
    organization: HorizonOrganization,
    side: PositionInAppliancePair,
) -> Result<MissingRowsByDatabase> {
    let appliance = installation.world.appliance(organization, side);
    let entries = installation.ledger.entries()?;
    let mut missing = MissingRowsByDatabase::new();
    for database in appliance.databases() {
        let database_name = ledger_database_name(organization, *database);
        let endpoint = installation.world.superuser(appliance, *database);
        let compared = ledger::compare(&entries, &database_name, &endpoint).await?;
        let mut keys: Vec<(String, i64)> =
            compared.missing.iter().map(|entry| (table_name(entry.table), entry.number)).collect();
        keys.sort();
        missing.insert(database_name, keys);
    }
    Ok(missing)
}

fn table_name(table: ledger::TestWriteTargetTable) -> String {
    match table {
        ledger::TestWriteTargetTable::LedgerEntry => "public.ledger_entry".to_owned(),
        ledger::TestWriteTargetTable::LedgerSession => "public.ledger_session".to_owned(),
    }
}

/// Checks that `baton lost-rows` lists exactly the rows that are lost according to the clients' record.
async fn check_lost_rows(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    run: &str,
    lost: &MissingRowsByDatabase,
) -> Result<()> {
    let appliance = installation.world.appliance(organization, PositionInAppliancePair::B);
    let entries = installation.ledger.entries()?;
    for database in appliance.databases() {
        let database_name = ledger_database_name(organization, *database);
        let output =
            installation.cluster.baton(&["lost-rows", run, "--format", "sql", "--database", database.name()])?;
        if !output.status.success() {
            bail!("baton lost-rows {run}: {}", String::from_utf8_lossy(&output.stderr));
        }
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let expected = lost.get(&database_name).map_or(&[][..], Vec::as_slice);
        let listed = parse_exported_rows(&text);
        let unanswered = unknown_commits(&entries, &database_name);
        let absent: Vec<_> = expected.iter().filter(|key| !listed.contains(key)).collect();
        // Find the rows that `baton lost-rows` lists wrongly. It may list a row whose commit was never acknowledged,
        // because that commit may still have succeeded on the old primary.
        let surplus: Vec<_> =
            listed.iter().filter(|key| !expected.contains(key) && !unanswered.contains(key)).collect();
        reporter.check(
            &format!("lost rows of {database_name}"),
            absent.is_empty() && surplus.is_empty(),
            format!(
                "{} acknowledged rows are not on the new primary; {} listed, {} not listed, {} unexpected",
                expected.len(),
                listed.len(),
                absent.len(),
                surplus.len()
            ),
        );
    }
    Ok(())
}

/// The commits to a database whose outcome is unknown.
fn unknown_commits(entries: &[ledger::CommitLedgerEntry], database_name: &str) -> Vec<(String, i64)> {
    entries
        .iter()
        .filter(|entry| entry.place == database_name && entry.outcome == ledger::CommitOutcome::Unknown)
        .map(|entry| (table_name(entry.table), entry.number))
        .collect()
}

/// Extracts the test clients' rows from an SQL export, as (table, number) pairs. Each row is recognized by its payload
/// text.
fn parse_exported_rows(sql: &str) -> Vec<(String, i64)> {
    let mut rows: Vec<(String, i64)> = sql
        .lines()
        .filter(|line| line.to_ascii_uppercase().starts_with("INSERT INTO"))
        .filter_map(|line| {
            let table = ["ledger_entry", "ledger_session"].into_iter().find(|table| line.contains(table))?;
            // Find the row's payload, a quoted string of the form "WRITER NUMBER RANDOM". No other value in the row has
            // that form.
            let payload = line.split('\'').find(|part| {
                let words: Vec<&str> = part.split(' ').collect();
                words.len() == 3 && words[1].parse::<i64>().is_ok() && words[2].len() == 8
            })?;
            let number = payload.split(' ').nth(1)?.parse().ok()?;
            Some((format!("public.{table}"), number))
        })
        .collect();
    rows.sort();
    rows
}

fn properties_after_failover(
    installation: &HorizonInstallation,
    reporter: &mut ScenarioReporter,
    organization: HorizonOrganization,
    before: &BTreeMap<std::path::PathBuf, Vec<u8>>,
) -> Result<()> {
    let (a, b) = (
        installation.world.appliance(organization, PositionInAppliancePair::A),
        installation.world.appliance(organization, PositionInAppliancePair::B),
    );
    let now = installation.properties()?;
    let mut wrong = Vec::new();
    let mut edited = 0;
    for (path, old) in before.iter().filter(|(path, _)| path.starts_with(&b.root)) {
        let expected = expected_contents(&String::from_utf8_lossy(old), &a.address.to_string(), &b.address.to_string());
        edited += usize::from(expected.as_bytes() != old.as_slice());
        if now.get(path).map(Vec::as_slice) != Some(expected.as_bytes()) {
            wrong.push(path.display().to_string());
        }
    }
    reporter.check(
        &format!("configuration files of {}, byte for byte", b.name),
        wrong.is_empty(),
        if wrong.is_empty() {
            format!("{edited} files differ, only where intended")
        } else {
            format!("unexpected contents: {}", wrong.join(", "))
        },
    );
    Ok(())
}

/// Returns the expected contents of a properties file after a failover from address `a` to address `b`, as the vendor's
/// documentation requires. This is computed independently of Baton's file editing code.
fn expected_contents(text: &str, a: &str, b: &str) -> String {
    text.split_inclusive('\n')
        .map(|line| {
            let is_comment = line.starts_with('#') || line.starts_with('!');
            if !is_comment && line.starts_with("db.hosts") {
                line.replace(&format!("{a} , {b}"), b).replace(&format!("{a},{b}"), b)
            } else if line.starts_with("db.jdbc.url=") || line.starts_with("db.fdb.jdbc.url=") {
                line.replace(&format!("//{a}:"), &format!("//{b}:"))
            } else {
                line.to_owned()
            }
        })
        .collect()
}

fn acknowledged_counts(writers: &BTreeMap<String, LedgerWriter>) -> BTreeMap<String, u64> {
    writers.iter().map(|(database_name, writer)| (database_name.clone(), writer.counts().acknowledged)).collect()
}

async fn wait_for_writes(writers: &BTreeMap<String, LedgerWriter>, least: u64) -> Result<()> {
    until_writes(writers, &BTreeMap::new(), least).await
}

/// Waits until every client has the given number of further commits acknowledged.
async fn until_writes(
    writers: &BTreeMap<String, LedgerWriter>,
    since: &BTreeMap<String, u64>,
    more: u64,
) -> Result<()> {
    let started = std::time::Instant::now();
    loop {
        let slow = writers.iter().find(|(database_name, writer)| {
            writer.counts().acknowledged < since.get(*database_name).copied().unwrap_or_default() + more
        });
        let Some((database_name, writer)) = slow else { return Ok(()) };
        if started.elapsed() > EVENT_TIMEOUT {
            bail!("timed out waiting for commits to {database_name}: {:?} after {EVENT_TIMEOUT:?}", writer.counts());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
