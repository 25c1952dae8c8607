//! Tests the simulated Horizon DaaS appliances themselves, without Baton: their real servers must start, replicate,
//! crash, restart, and leave no processes behind. The Horizon tests of Baton are only meaningful if the simulation
//! works.

use std::{
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use baton_lab::{
    horizon::{
        self, ApplianceDatabase, HorizonBuildOptions, HorizonOrganization, LoopbackAddressRange,
        PositionInAppliancePair, SimulatedHorizon, TestEnvironmentError,
        appliance::ApplianceService,
        power::ApplianceBootOptions,
        verification::{self, SlonyRole},
    },
    ledger::{self, CommitLedger, CommitOutcome, LedgerWriter, LedgerWriterConfig, writer},
    packages,
    processes::{self, PidWithStartTime, registry, table},
};
use rustix::process::Signal;

/// Timeout for any expected event. It is long because a Slony daemon sleeps for 60 seconds before reconnecting to a
/// provider node that has died.
const EVENT_TIMEOUT: Duration = Duration::from_secs(180);

fn directory() -> tempfile::TempDir {
    // The directory must be accessible to the `postgres` user, which runs the servers.
    tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o755)).tempdir().unwrap()
}

async fn options(directory: &Path) -> HorizonBuildOptions {
    let programs = packages::ensure(&packages::HORIZON, |line| eprintln!("{line}")).await.unwrap();
    let helper = horizon::find_lab_binary().expect("cargo builds the program before its tests");
    HorizonBuildOptions::new(directory.join("world"), LoopbackAddressRange::claim_any().unwrap(), programs, helper)
}

/// Returns options that build only the service provider's appliances, with their database servers and Slony daemons.
/// That is enough for most tests and takes half the time.
async fn provider_only_options(directory: &Path) -> HorizonBuildOptions {
    HorizonBuildOptions { tenant: false, boot: ApplianceBootOptions::SERVER, thousands: 2, ..options(directory).await }
}

/// Lists the processes whose command line, environment or working directory refers to `directory`. This is independent
/// of the process registry under test.
fn processes_using(directory: &Path) -> Vec<String> {
    let needle = directory.display().to_string();
    let own = table::ancestry();
    let touches = |process: &processes::ProcessInfo| {
        process.command.iter().any(|argument| argument.contains(&needle))
            || process.environment().iter().any(|variable| variable.contains(&needle))
            || process.directory.as_ref().is_some_and(|here| here.starts_with(directory))
    };
    table::all()
        .iter()
        .filter(|process| !own.contains(&process.id.pid) && touches(process))
        .map(ToString::to_string)
        .collect()
}

async fn until(description: &str, condition: impl AsyncFn() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < EVENT_TIMEOUT, "timed out after {EVENT_TIMEOUT:?} waiting for: {description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn target(
    world: &SimulatedHorizon,
    organization: HorizonOrganization,
    database: ApplianceDatabase,
) -> LedgerWriterConfig {
    let primary = world.appliance(organization, PositionInAppliancePair::A);
    LedgerWriterConfig {
        place: format!("{organization:?}/{database}"),
        writer: format!("{organization:?}-{database}"),
        primary: writer::fixed(world.application(primary, database)),
        pause: Duration::from_millis(10),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_ledger_detects_rows_lost_when_primary_crashes() {
    let directory = directory();
    let world = SimulatedHorizon::build(provider_only_options(directory.path()).await).await.unwrap();
    let (a, b) = (
        world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::A),
        world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::B),
    );
    let pair = world.pairs().remove(0);
    let ledger = CommitLedger::open(&directory.path().join("ledger")).unwrap();
    let writer = LedgerWriter::start(&ledger, target(&world, HorizonOrganization::Provider, ApplianceDatabase::Fdb));
    until("30 commits", async || writer.counts().acknowledged >= 30).await;
    world.catch_up(&pair).await.unwrap();
    let arrived = ledger.entries().unwrap();
    // Simulate replication lag by suspending the primary's Slony daemon, which generates the SYNC events.
    for slon in world.running_on(a).unwrap().iter().filter(|process| process.name == "slon") {
        processes::signal(slon.id, Signal::STOP);
    }
    let before = writer.counts().acknowledged;
    until("40 more commits", async || writer.counts().acknowledged >= before + 40).await;

    assert!(world.crash(a, &[]).unwrap() >= 8);
    assert_eq!(world.running_on(a).unwrap(), []);
    until("the writer notices", async || writer.counts().failed > 0).await;
    writer.stop().await.unwrap();
    let entries = ledger.entries().unwrap();
    let acknowledged = entries.iter().filter(|entry| entry.outcome == CommitOutcome::Acknowledged).count();

    let on_b = ledger::compare(&entries, "Provider/fdb", &world.superuser(b, ApplianceDatabase::Fdb)).await.unwrap();
    eprintln!("on B: {}", on_b.summary());
    assert_eq!(on_b.acknowledged, acknowledged);
    assert!(on_b.missing.len() >= 30, "{}", on_b.summary());
    // The first 30 rows were replicated before the lag began, so only later rows may be missing on the standby.
    assert!(on_b.missing.iter().all(|lost| lost.number > 30), "{:?}", on_b.missing[0]);
    let held =
        entries.len() - on_b.missing.len() - entries.iter().filter(|e| e.outcome == CommitOutcome::Unknown).count();
    assert!(held >= 30 && arrived.len() >= 30);
    assert!(on_b.unexpected.is_empty() && on_b.altered.is_empty() && on_b.duplicated.is_empty(), "{}", on_b.summary());
    // The standby appliance still refuses writes, because it is never promoted automatically.
    assert!(!verification::accepts_writes(&world.superuser(b, ApplianceDatabase::Fdb)).await.unwrap());

    // Boot the old primary and check that it still has every acknowledged row. This shows that the rows missing on the
    // standby were lost only to replication lag.
    world.boot(a, ApplianceBootOptions::SERVER).await.unwrap();
    let on_a = ledger::compare(&entries, "Provider/fdb", &world.superuser(a, ApplianceDatabase::Fdb)).await.unwrap();
    assert!(on_a.is_exact(), "{}", on_a.summary());
    drop(world);
    assert_eq!(processes_using(directory.path()), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simulated_horizon_services_use_whichever_database_server_accepts_writes() {
    let directory = directory();
    let options =
        HorizonBuildOptions { boot: ApplianceBootOptions::EVERYTHING, ..provider_only_options(directory.path()).await };
    let world = SimulatedHorizon::build(options).await.unwrap();
    let (a, b) = (
        world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::A),
        world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::B),
    );
    let fdb = |appliance| world.superuser(appliance, ApplianceDatabase::Fdb);

    // Kill the standby's Slony daemon, and check that the appliance's watchdog script restarts it.
    let slons = |appliance| {
        let running = world.running_on(appliance).unwrap();
        running
            .into_iter()
            .filter(|process| process.name == "slon")
            .map(|process| process.id)
            .collect::<Vec<PidWithStartTime>>()
    };
    let first = slons(b);
    assert_eq!(first.len(), 2, "slon's own watchdog and its worker");
    for id in &first {
        processes::signal(*id, Signal::KILL);
    }
    until("slon is back on B", async || slons(b).len() == 2 && slons(b).iter().all(|id| !first.contains(id))).await;

    // Unlike a dead server, a frozen one accepts the connection and never responds.
    assert!(world.freeze(a).unwrap() > 8);
    let connected = fdb(a).connect_within(Duration::from_millis(500)).await;
    assert!(matches!(connected, Err(TestEnvironmentError::ConnectTimeout { .. })), "{:?}", connected.err());
    world.thaw(a).unwrap();
    assert!(verification::accepts_writes(&fdb(a)).await.unwrap());

    // This client reads the primary's address from a file. Its last writes do not reach the standby, because the
    // primary's Slony daemons are stopped.
    let primary_file = directory.path().join("primary");
    std::fs::write(&primary_file, a.server().to_string()).unwrap();
    let ledger = CommitLedger::open(&directory.path().join("ledger")).unwrap();
    let primary = writer::in_file(&primary_file, world.application(a, ApplianceDatabase::Fdb));
    let writer = LedgerWriter::start(
        &ledger,
        LedgerWriterConfig { primary, ..target(&world, HorizonOrganization::Provider, ApplianceDatabase::Fdb) },
    );
    until("20 commits", async || writer.counts().acknowledged >= 20).await;
    for id in slons(a) {
        processes::signal(id, Signal::STOP);
    }
    let before = writer.counts().acknowledged;
    until("20 more commits", async || writer.counts().acknowledged >= before + 20).await;

    world.crash(a, &[]).unwrap();
    // Poll until the service gives this reason. It waits only a few seconds for each database server, so on a busy
    // machine it may report a timeout first.
    until("the service reports that B refuses writes", async || {
        let down = horizon::application::get_health(b.health(ApplianceService::DtService)).await.unwrap();
        assert_eq!(down.0, 503, "{}", down.1);
        down.1.contains("refuses writes")
    })
    .await;

    // The `av-setup` script must succeed only if `DB_HOST` and `DB_PASSWORD` are both set, the password is correct, and
    // the database is writable.
    let av_setup = |password: Option<&str>| {
        let mut command = Command::new(b.av_setup());
        command.env("DB_HOST", b.address.to_string()).env_remove("DB_PASSWORD");
        command.envs(password.map(|password| ("DB_PASSWORD", password)));
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let right = world.database_password().to_owned();
    assert_eq!(av_setup(None), (Some(64), "av-setup: DB_PASSWORD is not set\n".into()));
    let (code, stderr_text) = av_setup(Some("wrong"));
    assert!(code == Some(1) && stderr_text.contains("password authentication failed"), "{stderr_text}");
    let (code, stderr_text) = av_setup(Some(&right));
    assert!(code == Some(1) && stderr_text.contains("cannot be modified on a subscriber"), "{stderr_text}");

    // Perform the vendor's failover step manually by dropping the Slony schema on the standby. The drop can deadlock
    // with the Slony daemon, in which case an operator would retry it.
    let drop = "set lock_timeout = '10s'; set client_min_messages = warning; drop schema if exists _slony cascade";
    until("the schema is dropped", async || match fdb(b).run("drop", drop).await {
        Ok(_) => true,
        Err(error) if error.to_string().contains("deadlock") => false,
        Err(error) => panic!("{error}"),
    })
    .await;
    assert_eq!(
        verification::role(verification::read_node_status(&fdb(b)).await.unwrap().as_ref()),
        SlonyRole::Standalone
    );
    let body = world.wait_until_ready(b, ApplianceService::DtService, EVENT_TIMEOUT).await.unwrap();
    assert!(body.contains(&b.server().to_string()), "{body}");
    assert_eq!(av_setup(Some(&right)).0, Some(0));
    let before = writer.counts().acknowledged;
    std::fs::write(&primary_file, b.server().to_string()).unwrap();
    until("20 commits on B", async || writer.counts().acknowledged >= before + 20).await;
    writer.stop().await.unwrap();
    let entries = ledger.entries().unwrap();
    // Use a threshold of 0 ms, so that every gap between commits counts as an outage. No higher threshold is safe,
    // because the length of the real outage depends on the speed of the test machine.
    let outages = ledger::outages(&entries, "Provider/fdb", 0);
    assert!(outages.iter().any(|outage| (outage.from, outage.to) == (a.server(), b.server())), "{outages:?}");
    let on_b = ledger::compare(&entries, "Provider/fdb", &fdb(b)).await.unwrap();
    assert!(
        on_b.missing.len() >= 10 && on_b.missing.iter().all(|lost| lost.server == a.server()),
        "{}",
        on_b.summary()
    );
    // The sequences on the new primary were not advanced past the lost rows, so new rows must have received the same
    // IDs as lost ones.
    assert!(!on_b.reused_ids.is_empty(), "{}", on_b.summary());
    let runs =
        world.effects(b).unwrap().into_iter().filter(|effect| effect.subject == "av-setup" && effect.verb == "run");
    assert_eq!(runs.count(), 1);

    // Boot the old primary, which nothing fences. Both appliances now accept writes, and a service that is still
    // configured for the old primary uses it again.
    world.boot(a, ApplianceBootOptions::SERVER).await.unwrap();
    assert!(verification::accepts_writes(&fdb(a)).await.unwrap());
    assert!(verification::accepts_writes(&fdb(b)).await.unwrap());
    until("the service is back on A", async || {
        world
            .wait_until_ready(b, ApplianceService::DtService, EVENT_TIMEOUT)
            .await
            .unwrap()
            .contains(&a.server().to_string())
    })
    .await;

    let service = |verb| world.service(b, ApplianceService::DtService, verb);
    service("status").await.unwrap();
    service("stop").await.unwrap();
    let stopped = service("status").await;
    assert!(
        matches!(&stopped, Err(TestEnvironmentError::Program { status, .. }) if status.ends_with(": 3")),
        "{stopped:?}"
    );
    assert!(horizon::application::get_health(b.health(ApplianceService::DtService)).await.is_err());
}

/// This is a helper, not a real test. The cleanup test below runs it as a child process and kills it. It builds the
/// appliances, prints a marker line, and waits forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run as a child process by the crashed-lab cleanup test"]
async fn child_process_builds_lab_and_waits_for_kill() {
    let Some(directory) = std::env::var_os("BATON_LAB_TEST_PREDECESSOR") else { return };
    let _world = SimulatedHorizon::build(provider_only_options(Path::new(&directory)).await).await.unwrap();
    println!("\nthe world is up");
    std::future::pending::<()>().await;
}

/// Kills all processes in the given registry file on drop, so that a failed test leaves none running.
struct ProcessCleanupGuard(PathBuf);

impl Drop for ProcessCleanupGuard {
    fn drop(&mut self) {
        if let Err(error) = registry::sweep(&self.0) {
            eprintln!("cannot kill leftover processes: {error}");
        }
    }
}

fn start_predecessor(directory: &Path) -> std::process::Child {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "child_process_builds_lab_and_waits_for_kill", "--ignored", "--nocapture"])
        .env("BATON_LAB_TEST_PREDECESSOR", directory)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "the world is up"), "the child process did not finish building its lab");
    child
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn simulated_horizon_replicates_all_writes_and_leaves_no_processes_behind() {
        let directory = directory();
        let world = SimulatedHorizon::build(options(directory.path()).await).await.unwrap();
        eprintln!("{:?}", world.timings());

        // Write to all four databases concurrently, then check that every write reaches the subscriber.
        let ledger = CommitLedger::open(&directory.path().join("ledger")).unwrap();
        let start = |pair: &horizon::replication::SlonyReplicationPair<'_>| {
            LedgerWriter::start(&ledger, target(&world, pair.origin.organization, pair.database))
        };
        let writers: Vec<LedgerWriter> = world.pairs().iter().map(start).collect();
        assert_eq!(writers.len(), 4);
        until("each writer has 50 commits", async || writers.iter().all(|writer| writer.counts().acknowledged >= 50))
            .await;
        for writer in writers {
            writer.stop().await.unwrap();
        }
        let entries = ledger.entries().unwrap();
        for pair in world.pairs() {
            world.catch_up(&pair).await.unwrap();
            let subscriber = world.superuser(pair.subscriber, pair.database);
            let place = format!("{:?}/{}", pair.origin.organization, pair.database);
            let compared = ledger::compare(&entries, &place, &subscriber).await.unwrap();
            assert!(compared.is_exact(), "{place}: {}", compared.summary());
            assert!(compared.acknowledged >= 50, "{place}: {}", compared.summary());
            let origin = world.superuser(pair.origin, pair.database);
            let (first, second) = tokio::join!(verification::contents(&origin), verification::contents(&subscriber));
            let (first, second) = (first.unwrap(), second.unwrap());
            assert_eq!(first, second, "{place}");
            assert!(first.len() >= 6, "{place} has tables");
            world.verify(pair.origin, pair.subscriber, pair.database).await.unwrap();
            // Verification from the subscriber to the origin must fail, because replication runs only the other way.
            let wrong = world.verify(pair.subscriber, pair.origin, pair.database).await;
            assert!(matches!(wrong, Err(TestEnvironmentError::NotReplicating { .. })), "{wrong:?}");
        }

        // The services on both appliances write to the primary's database, and each service was started once.
        for appliance in world.appliances() {
            for service in ApplianceService::ALL {
                let body = world.wait_until_ready(appliance, service, EVENT_TIMEOUT).await.unwrap();
                let primary = world.appliance(appliance.organization, PositionInAppliancePair::A).server().to_string();
                assert!(body.contains(&primary), "{}: {body}", appliance.name);
                world.service(appliance, service, "start").await.unwrap();
                let verbs: Vec<String> = world
                    .effects(appliance)
                    .unwrap()
                    .into_iter()
                    .filter(|effect| effect.subject == service.name())
                    .map(|effect| effect.verb)
                    .collect();
                assert_eq!(verbs, ["start", "start-again"], "{} of {}", service.name(), appliance.name);
            }
        }

        // Many processes must be running now. Otherwise, finding none after the teardown would prove nothing.
        assert!(processes_using(directory.path()).len() > 40);
        world.tear_down().unwrap();
        assert_eq!(processes_using(directory.path()), Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn replication_check_detects_stalled_or_misconfigured_slony() {
        let directory = directory();
        let world = SimulatedHorizon::build(provider_only_options(directory.path()).await).await.unwrap();
        let (a, b) = (
            world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::A),
            world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::B),
        );
        let (first, second) = (world.superuser(a, ApplianceDatabase::Fdb), world.superuser(b, ApplianceDatabase::Fdb));
        let findings = async || verification::find_replication_problems(&first, &second).await.unwrap().join("; ");
        assert_eq!(findings().await, "");
        assert_eq!(verification::primaries(&second).await.unwrap()[&1000], ["sp-a"]);

        // Stop the Slony daemons, so that replication is configured correctly but makes no progress.
        world.stop_slons(a).unwrap();
        assert_eq!(findings().await, "");
        let stalled = verification::verify_replication(&first, &second, Duration::from_secs(3)).await;
        assert!(matches!(stalled, Err(TestEnvironmentError::WaitTimeout { .. })), "{stalled:?}");
        world.start_slons(a).await.unwrap();

        // Disable the write protection of one table on the subscriber.
        second.run("open", "alter table session disable trigger _slony_denyaccess").await.unwrap();
        assert!(findings().await.contains("the subscriber is Contradictory"), "{}", findings().await);
        second.run("close", "alter table session enable trigger _slony_denyaccess").await.unwrap();

        // Mark the Slony subscription as inactive on the subscriber only. The origin still records it as active.
        let activate = |state: bool| format!("update _slony.sl_subscribe set sub_active = {state}");
        second.run("deactivate", &activate(false)).await.unwrap();
        assert!(findings().await.contains("no active subscription"), "{}", findings().await);
        second.run("activate", &activate(true)).await.unwrap();

        // Create a table with a sequence, without adding either to the Slony replication set.
        let new = "create table forgotten(id serial primary key)";
        first.run("add a table", new).await.unwrap();
        assert!(
            findings().await.contains("not replicated on the origin: forgotten, forgotten_id_seq"),
            "{}",
            findings().await
        );
        first.run("drop the table", "drop table forgotten").await.unwrap();
        assert_eq!(findings().await, "");

        // Set up Slony again, with an empty replication set and no subscriber. The vendor's verification query still
        // returns its expected row in that state.
        for endpoint in [&second, &first] {
            world.stop_slons(a).unwrap();
            world.stop_slons(b).unwrap();
            endpoint.run("drop", "drop schema _slony cascade").await.unwrap();
        }
        let pair = world.pairs().remove(0);
        let empty = pair.initialization(&horizon::replication::ReplicatedRelations::default());
        world.slonik("an empty set", &empty, EVENT_TIMEOUT).await.unwrap();
        let rows = verification::vendor_rows(&first).await.unwrap();
        assert!(rows.len() == 1 && rows[0].master_node && rows[0].local_id == 1, "{rows:?}");
        let found = findings().await;
        assert!(
            found.contains("the set of the origin is empty") && found.contains("no active subscription"),
            "{found}"
        );
        assert!(found.contains("the subscriber accepts writes"), "{found}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn processes_of_killed_test_environment_are_cleaned_up() {
        let directory = directory();
        let path = directory.path().join("world/processes");
        let _swept = ProcessCleanupGuard(path.clone());

        // Start a test environment in a child process and kill that process. The separate cleanup process must then kill
        // the environment's processes.
        let mut lab = start_predecessor(directory.path());
        assert!(registry::survivors(&path).unwrap().len() > 8);
        lab.kill().unwrap();
        lab.wait().unwrap();
        until("the cleanup process has killed the lab's processes", async || {
            registry::survivors(&path).unwrap().is_empty()
        })
        .await;
        until("the cleanup process has exited", async || processes_using(&directory.path().join("world")).is_empty())
            .await;

        // Now kill the cleanup process too. The test environment's processes keep running until a new environment is built
        // in the same directory.
        let mut lab = start_predecessor(directory.path());
        let keeper =
            |process: &&processes::ProcessInfo| process.command.get(1).is_some_and(|name| name == "world-keeper");
        let all = table::all();
        let keeper =
            all.iter().filter(keeper).find(|process| process.parent == i32::try_from(lab.id()).unwrap()).unwrap();
        processes::signal(keeper.id, Signal::KILL);
        lab.kill().unwrap();
        lab.wait().unwrap();
        let left = registry::survivors(&path).unwrap();
        assert!(left.len() > 8, "{left:?}");

        let world = SimulatedHorizon::build(provider_only_options(directory.path()).await).await.unwrap();
        assert!(left.iter().all(|process| !process.id.alive()), "the predecessor's processes are gone");
        let pair = world.pairs().remove(0);
        world.verify(pair.origin, pair.subscriber, pair.database).await.unwrap();
        world.tear_down().unwrap();
        assert_eq!(processes_using(&directory.path().join("world")), Vec::<String>::new());
    }
}
