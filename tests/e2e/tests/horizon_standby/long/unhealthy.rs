//! Injects faults into the Slony subscriber of a Horizon DaaS pair, and checks the status, the refusals and a forced
//! failover. Automatic failover is not tested, because Horizon DaaS does not use it.

use anyhow::ensure;
use baton_lab::{
    horizon::HorizonOrganization,
    processes::{ProcessInfo, kill_until_gone, signal},
    story::command,
};
use baton_system_tests::table_tests;
use baton_test_kit::poll::poll_until;
use rustix::process::Signal;

use crate::lab::{HorizonTestEnvironment, PROVIDER, WAIT_TIMEOUT};

const PRIMARY: &str = "sp-a";
const STANDBY: &str = "sp-b";

#[derive(Debug, Clone, Copy)]
enum SlonySubscriberFault {
    /// A fault caused by SQL. The fields are the servers to run it on, the SQL that injects the fault, and the SQL that
    /// reverts it.
    Sql(&'static [&'static str], &'static str, &'static str),
    SlonStopped(&'static str),
    SlonFrozen,
    /// A session on the standby locks a table that has changes to apply.
    TableLocked,
    /// A row is inserted on the standby, and the primary then inserts a row with the same key.
    ConflictingRow,
    ServerStopped,
    /// SQL to run on the standby. Only the `rejoin` runbook can repair the damage.
    NeedsRejoin(&'static str),
}

/// Each case holds the injected fault, the replication state that `baton status` must show, and a substring of the
/// expected status.
const CASES: &[(SlonySubscriberFault, &str, &str)] = &[
    (SlonySubscriberFault::SlonStopped(STANDBY), "not_ready", "no slon is running for fdb"),
    (
        SlonySubscriberFault::SlonStopped(PRIMARY),
        "not_ready",
        "while the primary was up: the origin's slon is not connected",
    ),
    (SlonySubscriberFault::SlonFrozen, "lagging", ""),
    (SlonySubscriberFault::TableLocked, "lagging", ""),
    (SlonySubscriberFault::ConflictingRow, "lagging", ""),
    (
        SlonySubscriberFault::Sql(
            &[STANDBY, PRIMARY],
            "alter table session drop constraint session_pkey, add primary key (id, person)",
            "select _slony.repair_log_triggers(false)",
        ),
        "not_ready",
        "table fdb.public.session (its key has changed",
    ),
    (SlonySubscriberFault::ServerStopped, "unknown", ""),
    (SlonySubscriberFault::NeedsRejoin("drop schema _slony cascade"), "not_ready", "fdb has no Slony schema"),
];

// A failover uses up its installation, so each row combines faults that could change its course. The texts are what
// status must show with all of them.
table_tests! {
    mod forced_failover => check_forced_failover;
    blocked_replication: (&[SlonySubscriberFault::TableLocked, SlonySubscriberFault::SlonFrozen], "lagging", ""),
    changed_schema: (
        &[
            SlonySubscriberFault::SlonStopped(STANDBY),
            SlonySubscriberFault::Sql(&[PRIMARY, STANDBY], "create sequence s", ""),
            SlonySubscriberFault::Sql(&[STANDBY], "alter table session rename to gone", ""),
        ],
        "not_ready",
        "fdb is missing public.session",
    ),
    inactive_and_stopped: (
        &[
            SlonySubscriberFault::Sql(&[STANDBY], "update _slony.sl_subscribe set sub_active = false", ""),
            SlonySubscriberFault::ServerStopped,
        ],
        "unknown",
        "",
    ),
    schema_dropped:
        (&[SlonySubscriberFault::NeedsRejoin("drop schema _slony cascade")], "not_ready", "fdb has no Slony schema"),
}

fn processes(
    lab: &HorizonTestEnvironment,
    appliance: &str,
    is_wanted: impl Fn(&ProcessInfo) -> bool,
) -> Vec<ProcessInfo> {
    let running = lab.installation.world.running_on(&lab.appliance(appliance)).expect("its processes");
    running.into_iter().filter(is_wanted).collect()
}

fn signal_standby_slons(lab: &HorizonTestEnvironment, which: Signal) {
    for slon in processes(lab, STANDBY, |process| process.name == "slon") {
        signal(slon.id, which);
    }
}

/// Restarts the Slony replication daemons (slon). This saves time, because after an error a slon waits at least ten
/// seconds before it retries.
async fn restart_slons(lab: &HorizonTestEnvironment, appliance: &str) {
    let (world, appliance) = (&lab.installation.world, lab.appliance(appliance));
    world.stop_slons(&appliance).expect("stopped");
    world.start_slons(&appliance).await.expect("started");
}

impl SlonySubscriberFault {
    /// Injects the fault. If the fault lasts only while a database session stays open, returns that session.
    async fn inject(self, lab: &HorizonTestEnvironment) -> Option<tokio_postgres::Client> {
        let world = &lab.installation.world;
        match self {
            Self::Sql(appliances, statements, _) => {
                for appliance in appliances {
                    lab.sql(appliance, statements).await;
                }
            }
            Self::SlonStopped(appliance) => drop(world.stop_slons(&lab.appliance(appliance)).expect("stopped")),
            Self::SlonFrozen => signal_standby_slons(lab, Signal::STOP),
            Self::TableLocked => {
                let session = lab.connect(STANDBY).await;
                session.batch_execute("begin; lock table canary").await.expect("locked");
                lab.sql(PRIMARY, "insert into canary values ('blocked')").await;
                return Some(session);
            }
            Self::ConflictingRow => {
                lab.sql(STANDBY, "set session_replication_role = replica; insert into canary values ('twice')").await;
                lab.sql(PRIMARY, "insert into canary values ('twice')").await;
            }
            Self::ServerStopped => world.server(&lab.appliance(STANDBY)).stop().await.expect("stopped"),
            Self::NeedsRejoin(statements) => {
                world.stop_slons(&lab.appliance(STANDBY)).expect("stopped");
                world.stop_slons(&lab.appliance(PRIMARY)).expect("stopped");
                lab.sql(STANDBY, statements).await;
            }
        }
        None
    }

    async fn repair(self, lab: &HorizonTestEnvironment) {
        match self {
            Self::Sql(appliances, _, statements) => {
                for appliance in appliances {
                    lab.sql(appliance, statements).await;
                }
            }
            Self::SlonStopped(appliance) => restart_slons(lab, appliance).await,
            Self::SlonFrozen => signal_standby_slons(lab, Signal::CONT),
            Self::TableLocked => {}
            Self::ConflictingRow => {
                lab.sql(STANDBY, "set session_replication_role = replica; delete from canary where id = 'twice'").await;
                restart_slons(lab, STANDBY).await;
            }
            Self::ServerStopped => {
                lab.installation.world.server(&lab.appliance(STANDBY)).start().await.expect("started");
                restart_slons(lab, STANDBY).await;
                restart_slons(lab, PRIMARY).await;
            }
            Self::NeedsRejoin(_) => drop(lab.run(&["run", PROVIDER, "rejoin", "-i", "member=b"])),
        }
    }
}

async fn build_lab() -> HorizonTestEnvironment {
    let lab = HorizonTestEnvironment::build(false).await;
    let file = lab.installation.group_file(HorizonOrganization::Provider);
    let faster = "samples: { replication: { every: 1s, max_lag: 3s } }";
    file.apply_overrides(&lab.installation.cluster, faster).expect("applied");
    // Kill the slon watchdog scripts, which would otherwise restart a slon daemon that the test has stopped.
    for appliance in [PRIMARY, STANDBY] {
        let is_watchdog = |process: &ProcessInfo| process.command.iter().any(|word| word.ends_with("/slon_watchdog"));
        kill_until_gone(|| processes(&lab, appliance, is_watchdog), WAIT_TIMEOUT).expect("killed");
    }
    lab
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unhealthy_standby_is_reported_and_not_promoted() {
    let lab = build_lab().await;
    for &(fault, assessment, text) in CASES {
        eprintln!("{fault:?}");
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        let session = fault.inject(&lab).await;
        lab.wait_for_standby(PROVIDER, "b", assessment, text);
        let is_writable = matches!(fault, SlonySubscriberFault::NeedsRejoin(_));
        lab.wait_for_alert(PROVIDER, "standby/b");
        let refusal = lab.assert_refused(&["switchover", PROVIDER]);
        assert!(refusal.contains("BTN-0262") && refusal.contains(text), "{refusal}");
        let refusal = lab.assert_refused(&["failover", PROVIDER]);
        let remedy = if is_writable { "--override standby" } else { "--accept-data-loss" };
        assert!(refusal.contains(remedy), "{refusal}");
        drop(session);
        fault.repair(&lab).await;
    }
    lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");

    lab.sql(STANDBY, "select lo_from_bytea(5001, 'outdated')").await;
    lab.sql(PRIMARY, "select lo_from_bytea(5000, 'a report')").await;
    lab.wait_for_standby(PROVIDER, "b", "not_ready", "large objects");
    lab.run(&["run", PROVIDER, "rejoin", "-i", "member=b"]);
    assert_eq!(lab.count(STANDBY, "pg_largeobject_metadata where lo_get(oid) = 'a report'").await, 1);
    lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
    lab.assert_serves(PRIMARY).await;

    lab.sql(PRIMARY, "create unlogged table token as select 1 as id").await;
    let warned = poll_until(WAIT_TIMEOUT, "a warning of the unlogged table", || {
        let view = command::group(&lab.installation.cluster, PROVIDER)?.to_string();
        ensure!(view.contains("fdb has unlogged tables") && view.contains("public.token"), "{view}");
        Ok(())
    });
    warned.expect("status names it");

    let stops = lab.service_stops();
    let (code, output) = lab.attempt(&["switchover", PROVIDER]);
    assert!(code != Some(0) && output.contains(r#"disposable_tables: ["fdb.public.token"]"#), "{output}");
    assert_eq!(lab.service_stops(), stops);
}

/// Checks that the failover succeeds once data loss is accepted, or after the operator applies the fix suggested in the
/// refusal.
async fn check_forced_failover((faults, assessment, text): (&[SlonySubscriberFault], &str, &str)) {
    let mut lab = build_lab().await;
    lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
    let mut sessions = Vec::new();
    for fault in faults {
        sessions.push(fault.inject(&lab).await);
    }
    lab.wait_for_standby(PROVIDER, "b", assessment, text);
    lab.crash(PRIMARY);

    let mut failover = vec!["failover", PROVIDER, "--accept-data-loss=desktone-provider", "--override=lease=it is off"];
    match faults {
        [.., SlonySubscriberFault::ServerStopped] => {
            let refusal = lab.assert_refused(&failover);
            assert!(refusal.contains("Start PostgreSQL on sp-b"), "{refusal}");
            lab.installation.world.server(&lab.appliance(STANDBY)).start().await.expect("started");
        }
        [SlonySubscriberFault::NeedsRejoin(_)] => {
            let refusal = lab.assert_refused(&failover);
            assert!(refusal.contains("--override standby"), "{refusal}");
            failover.extend(["--override", "standby=test"]);
        }
        _ => {}
    }
    lab.run(&failover);
    lab.assert_serves(STANDBY).await;
    lab.sql(STANDBY, "insert into canary values ('after the failover')").await;
    drop(sessions);
}
