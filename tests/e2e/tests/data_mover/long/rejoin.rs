//! Tests `rejoin` from each state of the secondary repository, `force`, and what `switchover` copies and refuses.

use std::{fs, process::Command, time::Duration};

use anyhow::ensure;
use baton_lab::{
    data_mover::{
        DataMoverComponentToKill,
        DataMoverSite::{self, Primary, Secondary},
        installation::NAME,
        side::COPIES,
    },
    story::command,
};
use baton_system_tests::contract::{Loss, ProductLab as _};
use baton_test_kit::poll::poll_until;

use crate::{contract::Lab, driver::drive};

const REJOIN: [&str; 5] = ["run", NAME, "rejoin", "-i", "member=secondary"];
const FORCE: [&str; 4] = ["run", NAME, "force", "--accept-data-loss=dm"];
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs each statement in its own transaction.
async fn sql(lab: &Lab, side: DataMoverSite, statements: &[&str]) {
    for statement in statements {
        lab.installation.data_mover.administrator(side).run(statement, statement).await.expect("the statement runs");
    }
}

async fn count(lab: &Lab, side: DataMoverSite, rows: &str) -> i64 {
    let session = lab.installation.data_mover.administrator(side).connect().await.expect("a session");
    session.query_one(&format!("select count(*) from {rows}"), &[]).await.expect("a count").get(0)
}

async fn rejoin(lab: &mut Lab) {
    let effects = lab.installation.data_mover.effects().expect("the journals");
    drive(&mut lab.installation, &REJOIN, async |_, _| {}).await;
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");
    lab.check_replicates_from(0).await.expect("replication works");
    let later = lab.installation.data_mover.effects().expect("the journals").split_off(effects.len());
    assert!(later.iter().all(|(.., verb)| verb != "stop"), "Data Mover keeps running: {later:?}");
}

fn abort_newest_run(lab: &Lab) {
    let run = command::newest_run(lab.cluster(), NAME).expect("the runs").expect("a run");
    lab.cluster().json(&["abort", &run, "--reason", "test"]).expect("aborted");
    let ended = poll_until(TIMEOUT, "end of the run", || {
        ensure!(lab.cluster().json(&["show", &run])?["over"] == true);
        Ok(())
    });
    ended.expect("the run ends");
}

#[track_caller]
fn assert_fails(lab: &Lab, arguments: &[&str], expected: &str) {
    let output = lab.cluster().baton(&[arguments, &["--yes", "--reason", "test"]].concat()).expect("baton starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_explained = text.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected);
    assert!(!output.status.success() && is_explained, "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_repository_rolls_switchover_back_and_is_saved_by_rejoin() {
    let mut lab = Lab::start().await;
    sql(&lab, Secondary, &["update setting set value = 'a stray write' where name = 'owner'"]).await;
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");
    assert_fails(&lab, &["switchover", NAME], "Verify that the secondary repository matches");
    lab.check_replicates_from(0).await.expect("the rollback restarts Data Mover and replication");

    rejoin(&mut lab).await;
    let dump = lab.installation.data_mover.fleet.machine("dm2").path(COPIES).join("1-kept.dump");
    let pg_restore = lab.installation.programs().postgres_binary("pg_restore");
    let saved = Command::new(pg_restore).args(["--data-only", "--file=-"]).arg(dump).output().expect("pg_restore");
    assert!(String::from_utf8_lossy(&saved.stdout).contains("a stray write"), "{saved:?}");

    lab.installation.apply_overrides("vars: { replication: { ignore_tables: [public.scratch] } }").expect("applied");
    let scratch = "create table scratch as select 1; alter table scratch owner to datamover";
    sql(&lab, Primary, &[scratch]).await;
    drive(&mut lab.installation, &["switchover", NAME], async |_, _| {}).await;
    assert_fails(&lab, &["run", NAME, "rejoin", "-i", "member=primary"], "switch back first");
    assert_fails(&lab, &["switchover", NAME], "--runbook dm=switchback");
    lab.installation.data_mover.inject_fault(Secondary, DataMoverComponentToKill::Rest).expect("killed");
    drive(&mut lab.installation, &["run", NAME, "start"], async |_, _| {}).await;
    lab.check_replicates_from(1).await.expect("the secondary side serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoin_repairs_broken_and_missing_replication() {
    let mut lab = Lab::start().await;
    assert_fails(&lab, &["run", NAME, "rejoin", "-i", "member=primary"], "its repository would be replaced");

    sql(&lab, Primary, &["set role datamover; create table step (position int primary key deferrable)"]).await;
    assert_fails(&lab, &REJOIN, "a primary key that is not deferrable");
    sql(&lab, Primary, &["drop table step"]).await;

    // The subscription has lost its slot, and the schemas differ.
    let detach =
        ["alter subscription datamover_sub disable", "alter subscription datamover_sub set (slot_name = none)"];
    sql(&lab, Secondary, &detach).await;
    sql(&lab, Secondary, &["set role datamover; create table stray (id int); alter table job drop column host"]).await;
    sql(&lab, Primary, &[r#"set role datamover; create table "It's new" (id int)"#]).await;
    assert_fails(&lab, &REJOIN, "Give the table a primary key");
    sql(&lab, Primary, &[r#"alter table "It's new" add primary key (id)"#]).await;
    rejoin(&mut lab).await;

    // A rejoin is aborted during its initial copy, which cannot start without a worker.
    let workers = |setting: &str| format!("alter system set max_sync_workers_per_subscription = {setting}");
    sql(&lab, Secondary, &[&workers("0"), "select pg_reload_conf()"]).await;
    let run = baton_crashes::drive::start_run(lab.cluster(), &REJOIN).expect("a run");
    lab.installation.wait_for_standby("not_ready", "initial copy").expect("an incomplete copy");
    lab.cluster().json(&["abort", &run, "--reason", "test"]).expect("aborted");
    let advice = poll_until(TIMEOUT, "advice to rejoin", || {
        ensure!(lab.cluster().json(&["show", &run])?["over"] == true);
        Ok(command::group(lab.cluster(), NAME)?["members"][1]["way_back"].take())
    });
    assert_eq!(advice.expect("the run ends"), "baton run dm rejoin -i member=secondary");
    assert_fails(&lab, &["failover", NAME, "--accept-data-loss=dm"], "detached");
    assert_fails(&lab, &FORCE, "If its copy is incomplete");
    sql(&lab, Secondary, &[&workers("default"), "select pg_reload_conf()"]).await;
    rejoin(&mut lab).await;

    // Replication has never been set up.
    sql(&lab, Secondary, &["drop subscription datamover_sub", "drop table job, setting, event"]).await;
    sql(&lab, Primary, &["drop publication datamover_pub"]).await;
    assert_fails(&lab, &REJOIN, "Set vars.replication.source");
    let (data_mover, user) = (&lab.installation.data_mover, "replicator");
    let (primary, passfile) =
        (data_mover.repository(Primary), data_mover.fleet.machine("dm2").path("/var/repository/pgpass"));
    let write = format!("copy (select '*:*:*:{user}:{}') to '{}'", primary.password, passfile.display());
    sql(&lab, Secondary, &[&write]).await;
    fs::set_permissions(&passfile, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("a private file");
    let (host, port) = (primary.address.ip(), primary.address.port());
    let source = format!("host={host} port={port} dbname=datamover user={user} passfile={}", passfile.display());
    lab.installation.apply_overrides(&format!("vars: {{ replication: {{ source: {source:?} }} }}")).expect("applied");
    rejoin(&mut lab).await;
    drive(&mut lab.installation, &["switchover", NAME], async |_, _| {}).await;
    lab.check_replicates_from(1).await.expect("the secondary side serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoin_and_switchback_remove_view_dropped_on_active_side() {
    let mut lab = Lab::start().await;
    let view = "set role datamover; create view dropped as select * from job";
    sql(&lab, Secondary, &[view]).await;
    rejoin(&mut lab).await;
    assert_eq!(count(&lab, Secondary, "pg_views where viewname = 'dropped'").await, 0);

    sql(&lab, Primary, &[view]).await;
    drive(&mut lab.installation, &["switchover", NAME], async |_, _| {}).await;

    // A reinstalled server has no publication, and its WAL is far behind the subscription's position.
    let drop_all = "do $$ begin execute (select format('drop publication %I', pubname) from pg_publication); end $$";
    sql(&lab, Primary, &[drop_all]).await;
    sql(&lab, Secondary, &["select pg_replication_origin_advance(roname, '5/0') from pg_replication_origin"]).await;
    drive(&mut lab.installation, &["run", NAME, "switchback"], async |_, _| {}).await;
    assert_eq!(count(&lab, Primary, "pg_views where viewname = 'dropped'").await, 0);
    lab.check_replicates_from(0).await.expect("replication works");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_and_switchback_keep_unlogged_and_ignored_tables() {
    let mut lab = Lab::start().await;
    lab.installation.apply_overrides("vars: { replication: { ignore_tables: [public.scratch] } }").expect("applied");
    let cache = "set role datamover; create unlogged table cache as select 1; create view cached as table cache";
    sql(&lab, Secondary, &[cache]).await;
    sql(&lab, Primary, &[cache, "insert into cache values (2)"]).await;
    sql(&lab, Primary, &["set role datamover; create table scratch as select 1"]).await;
    // The order of the columns does not matter.
    sql(&lab, Secondary, &["alter table setting add one int, add two int"]).await;
    sql(&lab, Primary, &["alter table setting add two int, add one int", "update setting set one = 1, two = 2"]).await;
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");

    drive(&mut lab.installation, &["switchover", NAME], async |_, _| {}).await;
    assert_eq!((count(&lab, Secondary, "cached").await, count(&lab, Secondary, "scratch").await), (2, 1));
    drive(&mut lab.installation, &["run", NAME, "switchback"], async |_, _| {}).await;
    assert_eq!((count(&lab, Primary, "cached").await, count(&lab, Primary, "scratch").await), (2, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_keep_extensions_partitions_and_large_objects() {
    let mut lab = Lab::start().await;
    for side in [Primary, Secondary] {
        sql(&lab, side, &["create extension pg_stat_statements"]).await;
    }
    let history = "set role datamover; create table history (day int primary key) partition by range (day); \
                   create table history_1 partition of history default; insert into history values (1)";
    sql(&lab, Primary, &["set role datamover; select lo_from_bytea(5000, 'old')"]).await;
    sql(&lab, Secondary, &["set role datamover; select lo_from_bytea(7000, 'stale')"]).await;
    // They exceed the lock table.
    let many = "set role datamover; select count(lo_from_bytea(0, 'many')) from generate_series(1, 20000)";
    for side in [Primary, Secondary] {
        sql(&lab, side, &[many]).await;
    }
    lab.installation.wait_for_standby("not_ready", "large objects").expect("unreplicated large objects");

    // A missing role halts the run before it drops anything.
    sql(&lab, Primary, &[history, "create role reader; grant select on history to reader"]).await;
    assert_fails(&lab, &REJOIN, "role reader");
    assert_eq!(count(&lab, Secondary, "pg_tables where tablename = 'job'").await, 1);
    abort_newest_run(&lab);
    sql(&lab, Secondary, &["create role reader"]).await;
    rejoin(&mut lab).await;

    let ignored = "vars: { replication: { ignore_tables: [pg_catalog.pg_largeobject] } }";
    lab.installation.apply_overrides(ignored).expect("applied");
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");
    sql(&lab, Primary, &["select lo_put(5000, 0, 'new')"]).await;
    drive(&mut lab.installation, &["switchover", NAME], async |_, _| {}).await;
    let current = "pg_largeobject where data = 'new'";
    assert_eq!(count(&lab, Secondary, current).await, 1);

    drive(&mut lab.installation, &["run", NAME, "switchback"], async |_, _| {}).await;
    assert_eq!((count(&lab, Primary, current).await, count(&lab, Primary, "history").await), (1, 1));
    assert_eq!(count(&lab, Primary, "pg_largeobject_metadata").await, 20_001);
    lab.check_replicates_from(0).await.expect("replication works");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoin_copies_every_row_despite_obstacles() {
    let mut lab = Lab::start().await;
    rejoin_keeps_rows_that_row_security_hides(&mut lab).await;
    rejoin_copies_rows_that_violate_unvalidated_checks(&mut lab).await;
    rejoin_outlasts_statement_timeout_and_restores_it(&mut lab).await;
}

async fn rejoin_copies_rows_that_violate_unvalidated_checks(lab: &mut Lab) {
    let checks = "set role datamover; create domain label as text; create table note (id int primary key, body label); \
                  insert into note values (0, ''); alter table note add check (id > 0) not valid; \
                  alter domain label add check (value <> '') not valid";
    // It fires only in the subscription's copy.
    let trigger = "set role datamover; \
                   create function reject() returns trigger language plpgsql as 'begin raise ''rejected''; end'; \
                   create trigger reject before insert on note for each row execute function reject(); \
                   alter table note enable replica trigger reject";
    sql(lab, Primary, &[checks, trigger]).await;
    let run = baton_crashes::drive::start_run(lab.cluster(), &REJOIN).expect("a run");
    let halted = poll_until(TIMEOUT, "halt at the failing copy", || {
        let view = lab.cluster().json(&["show", &run])?;
        ensure!(view["phase"] == "halted", "the run is {}", view["phase"]);
        Ok(())
    });
    halted.expect("the run does not wait for hours");
    lab.installation.wait_for_standby("not_ready", "copies have failed").expect("a failing copy");

    sql(lab, Secondary, &["drop trigger reject on note"]).await;
    lab.cluster().json(&["retry", &run, "--reason", "test"]).expect("retried");
    let ended = poll_until(TIMEOUT, "end of the run", || {
        let view = lab.cluster().json(&["show", &run])?;
        ensure!(view["over"] == true, "{}", view["why"]);
        Ok(())
    });
    ended.expect("the run ends");
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");
    assert_eq!(count(lab, Secondary, "note").await, 1);
    assert_eq!(count(lab, Secondary, "pg_constraint where not convalidated").await, 2);
    lab.check_replicates_from(0).await.expect("replication works");
    sql(lab, Primary, &["drop trigger reject on note"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_and_switchback_do_not_reuse_keys_of_deleted_rows() {
    let mut lab = Lab::start().await;
    let queue = "insert into event (note) select 'done' from generate_series(1, 20); delete from event";
    sql(&lab, Primary, &[queue]).await;
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");
    lab.installation.data_mover.inject_fault(Primary, DataMoverComponentToKill::Rest).expect("killed");
    drive(&mut lab.installation, &["failover", NAME, "--accept-data-loss=dm"], async |_, _| {}).await;
    let key = lab.installation.data_mover.repository(Secondary).add_event("next").await.expect("a key");
    assert!(key > 20, "{key}");

    // This is the position of a repository that was down during the failover.
    sql(&lab, Primary, &["select setval('event_id_seq', 50)"]).await;
    drive(&mut lab.installation, &["run", NAME, "switchback"], async |_, _| {}).await;
    let key = lab.installation.data_mover.repository(Primary).add_event("next").await.expect("a key");
    assert!(key > 50, "{key}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gap_in_replication_is_reported_until_the_rows_are_copied() {
    let mut lab = Lab::start().await;
    recreated_slot_is_not_ready_until_rejoin(&mut lab).await;
    recreated_table_is_not_ready_until_all_rows_are_copied(&mut lab).await;
}

async fn recreated_table_is_not_ready_until_all_rows_are_copied(lab: &mut Lab) {
    let recreate =
        "set role datamover; drop table setting; create table setting (name text primary key, value text not null)";
    let fill = "insert into setting values ('broker', 'new')";
    let publish = "alter publication datamover_pub add table setting; grant select on setting to replicator";
    let refresh = "alter subscription datamover_sub refresh publication";
    sql(lab, Primary, &[recreate, fill, publish]).await;
    sql(lab, Secondary, &[refresh]).await;
    lab.installation.wait_for_standby("not_ready", "public.setting (it was recreated").expect("an outdated table");
    assert_eq!(count(lab, Secondary, "setting where name = 'broker'").await, 0);

    // A migration of both sides copies the table.
    sql(lab, Secondary, &[recreate, refresh]).await;
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");
    assert_eq!(count(lab, Secondary, "setting where name = 'broker'").await, 1);
    rejoin(lab).await;
}

async fn recreated_slot_is_not_ready_until_rejoin(lab: &mut Lab) {
    sql(lab, Secondary, &["alter subscription datamover_sub disable"]).await;
    let released = async {
        while count(lab, Primary, "pg_replication_slots where active").await > 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, released).await.expect("an inactive slot");
    let recreate = "select pg_drop_replication_slot('datamover_sub'), \
                    pg_create_logical_replication_slot('datamover_sub', 'pgoutput')";
    sql(lab, Primary, &["insert into setting values ('skipped', '')", recreate]).await;
    sql(lab, Secondary, &["alter subscription datamover_sub enable"]).await;
    lab.installation.wait_for_standby("not_ready", "datamover_sub (it was recreated").expect("a gap");
    assert_eq!(count(lab, Secondary, "setting where name = 'skipped'").await, 0);

    rejoin(lab).await;
    assert_eq!(count(lab, Secondary, "setting where name = 'skipped'").await, 1);
}

async fn rejoin_outlasts_statement_timeout_and_restores_it(lab: &mut Lab) {
    let log = "set role datamover; create table job_log (id int primary key, note text); \
               insert into job_log select n, 'line ' || n from generate_series(1, 500000) n";
    let limit = "alter role replicator in database datamover set statement_timeout = '300ms'";
    sql(lab, Primary, &[log, limit]).await;

    rejoin(lab).await;
    assert_eq!(count(lab, Secondary, "job_log").await, 500_000);
    assert_eq!(count(lab, Primary, "pg_db_role_setting where 'statement_timeout=300ms' = any (setconfig)").await, 1);
}

async fn rejoin_keeps_rows_that_row_security_hides(lab: &mut Lab) {
    sql(lab, Primary, &["alter table setting enable row level security"]).await;
    assert_fails(lab, &REJOIN, "ALTER ROLE replicator BYPASSRLS");
    assert_eq!(count(lab, Secondary, "setting").await, 2);

    abort_newest_run(lab);
    sql(lab, Primary, &["alter role replicator bypassrls"]).await;
    rejoin(lab).await;
    assert_eq!(count(lab, Secondary, "setting").await, 2);
}

/// Returns a session with a write transaction that is old enough for a refusal, and the text that names it.
async fn open_old_transaction(lab: &Lab) -> (tokio_postgres::Client, String) {
    let session = lab.installation.data_mover.administrator(Primary).connect().await.expect("a session");
    session.batch_execute("begin; select txid_current()").await.expect("a write transaction");
    let pid: i32 = session.query_one("select pg_backend_pid()", &[]).await.expect("a process ID").get(0);

    let old = format!("pg_stat_activity where pid = {pid} and xact_start < now() - interval '10 seconds'");
    let aged = async {
        while count(lab, Primary, &old).await == 0 {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, aged).await.expect("an old transaction");
    (session, format!("pid {pid} in"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_transaction_or_password_stops_rejoin_and_switchback_without_downtime() {
    let mut lab = Lab::start().await;
    let address = lab.installation.data_mover.repository(Primary).address;
    let source = format!("host={} port={} dbname=datamover user=replicator", address.ip(), address.port());
    let remedy = "ALTER SUBSCRIPTION datamover_sub CONNECTION";
    let (session, transaction) = open_old_transaction(&lab).await;
    assert_fails(&lab, &REJOIN, &transaction);
    session.batch_execute("rollback").await.expect("the transaction ends");

    // The apply worker stays connected, so the standby still works.
    sql(&lab, Primary, &["alter role replicator password 'second'"]).await;
    assert_fails(&lab, &REJOIN, remedy);
    lab.check_replicates_from(0).await.expect("replication still works");

    drive(&mut lab.installation, &["switchover", NAME], async |_, _| {}).await;
    let effects = lab.installation.data_mover.effects().expect("the journals");
    assert_fails(&lab, &["run", NAME, "switchback"], remedy);
    abort_newest_run(&lab);
    sql(&lab, Secondary, &[&format!("alter subscription datamover_sub connection '{source} password=second'")]).await;

    let (session, transaction) = open_old_transaction(&lab).await;
    assert_fails(&lab, &["run", NAME, "switchback"], &transaction);
    session.batch_execute("rollback").await.expect("the transaction ends");
    let later = lab.installation.data_mover.effects().expect("the journals").split_off(effects.len());
    assert!(later.iter().all(|(.., verb)| verb != "stop"), "Data Mover keeps running: {later:?}");

    drive(&mut lab.installation, &["run", NAME, "switchback"], async |_, _| {}).await;
    lab.installation.wait_for_standby("ready", "").expect("a ready standby");
    lab.check_replicates_from(0).await.expect("replication works");
    assert_eq!(count(&lab, Secondary, "pg_subscription").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_serves_from_side_that_switchover_detached() {
    let mut lab = Lab::start().await;
    lab.check_replicates_from(0).await.expect("replication works");
    drive(&mut lab.installation, &["switchover", NAME], async |_, _| {}).await;
    lab.lose(1, Loss::Server).await.expect("killed");
    assert_fails(&lab, &FORCE[..3], "pass --accept-data-loss=dm");
    drive(&mut lab.installation, &FORCE, async |_, _| {}).await;
    lab.client.wait_for_accepted_jobs("dm1", 5, TIMEOUT).await.expect("dm1 serves");

    lab.restart(1, Loss::Server).await.expect("started");
    rejoin(&mut lab).await;
}
