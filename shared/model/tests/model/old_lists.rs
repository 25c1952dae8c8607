//! Compares the action specs with the lists of names that they replace.

use baton_model::action::{ActionEffect, ActionSpec, Capability::*, ReplicaOperation, SPECS};
use serde_json::json;

#[track_caller]
fn same(old: impl Fn(&str) -> bool, new: impl Fn(&ActionSpec) -> bool) {
    assert_eq!(SPECS.len(), 87);
    for spec in SPECS {
        assert_eq!(old(spec.name), new(spec), "{}", spec.name);
    }
}

/// A name that ends with a dot is a prefix.
fn list(names: &'static str) -> impl Fn(&str) -> bool {
    move |name| names.split_whitespace().any(|own| own == name || (own.ends_with('.') && name.starts_with(own)))
}

#[test]
fn specs_reproduce_every_old_list() {
    same(
        list(
            "service.running service.stopped process.running host.room file.digest exec.check sql.query
        slony.state slony.origin pg.state pg.ready pg.logical.state replica.status replica.check_upstream
        mssql.ag.synchronized mssql.ag.role mssql.ag.sample mssql.log_shipping.state wait.tcp wait.http
        wait.log wait.until wait.pause",
        ),
        |s| s.is_read_only(),
    );
    same(
        list(
            "service.running service.stopped process.running sql.query slony.state slony.origin
        mssql.ag.synchronized mssql.ag.role mssql.ag.sample mssql.log_shipping.state wait.tcp wait.http
        wait.until",
        ),
        |s| s.is_read_only() && s.level == 1,
    );
    same(list("exec.check file.digest host.room wait.pause"), |s| s.is_read_only() && s.level == 4);
    same(list("pg.state pg.ready"), |s| s.is_read_only() && s.level == 5);
    same(list("pg.logical.state wait.log replica.status replica.check_upstream"), |s| s.is_read_only() && s.level == 7);
    same(list("mssql.kill_connections slony.caught_up slony.verify"), |s| {
        matches!(s.effect, ActionEffect::Probing | ActionEffect::Transient)
    });
    same(list("exec.run exec.powershell sql.exec"), |s| s.has(RunsOnce));
    same(list("slony.drop slony.start slony.stop mssql.kill_connections"), |s| {
        !s.is_read_only() && s.timeout.0 == 120 * 1000
    });
    same(
        list(
            "service.start service.stop service.restart service.reload slony.init slony.join slony.caught_up
        slony.move_set slony.failover slony.verify slony.lost_rows mssql.ag.resume mssql.ag.suspend
        mssql.ag.set_mode mssql.ag.add mssql.ag.join mssql.ag.leave mssql.log_shipping.remove
        mssql.log_shipping.primary mssql.log_shipping.secondary",
        ),
        |s| !s.is_read_only() && s.timeout.0 == 300 * 1000,
    );
    same(list("exec.run exec.powershell mssql.ag.failover mssql.ag.force_failover"), |s| {
        !s.is_read_only() && s.timeout.0 == 600 * 1000
    });
    same(list("slony.subscribe"), |s| !s.is_read_only() && s.timeout.0 == 900 * 1000);
    same(list("slony.copy mssql.log_shipping.copy mssql.log_shipping.recover"), |s| {
        !s.is_read_only() && s.timeout.0 == 3_600 * 1000
    });
    same(list("mssql.backup mssql.restore mssql.log_shipping.apply"), |s| {
        !s.is_read_only() && s.timeout.0 == 14_400 * 1000
    });
    same(
        list(
            "slony.drop slony.start slony.stop mssql.kill_connections service.start service.stop service.restart
        service.reload slony.init slony.join slony.caught_up slony.move_set slony.failover slony.verify
        slony.lost_rows mssql.ag.resume mssql.ag.suspend mssql.ag.set_mode mssql.ag.add mssql.ag.join
        mssql.ag.leave mssql.log_shipping.remove mssql.log_shipping.primary mssql.log_shipping.secondary
        exec.run exec.powershell mssql.ag.failover mssql.ag.force_failover slony.subscribe slony.copy
        mssql.log_shipping.copy mssql.log_shipping.recover mssql.backup mssql.restore
        mssql.log_shipping.apply",
        ),
        |s| !s.is_read_only() && s.timeout.0 != 60_000,
    );
    same(
        list(
            "service.running service.stopped process.stop process.running host.room net.virtual_ip dns.record
        file.properties file.edit file.line file.replace file.template file.copy file.backup file.restore
        file.digest exec.check http.request sql.exec sql.query slony.state slony.evidence
        slony.advance_sequences slony.origin pg.state pg.ready pg.stop pg.start pg.promote pg.force_promote
        pg.follow pg.synchronous pg.sync_slots pg.logical.state replica.status replica.check_upstream
        replica.stop replica.stop_replication replica.resume_replication replica.catch_up replica.promote
        replica.force_promote replica.set_synchronous mssql.log_shipping.state",
        ),
        |s| s.timeout.0 == 60 * 1000,
    );
    same(list("slony.drop slony.start slony.stop mssql.ag.role mssql.kill_connections"), |s| s.timeout.0 == 120 * 1000);
    same(list("mssql.ag.sample"), |s| s.timeout.0 == 30 * 1000);
    same(
        list(
            "service.start service.stop service.restart service.reload slony.init slony.join slony.caught_up
        slony.move_set slony.failover slony.verify slony.lost_rows mssql.ag.resume mssql.ag.suspend
        mssql.ag.set_mode mssql.ag.add mssql.ag.join mssql.ag.leave mssql.log_shipping.remove
        mssql.log_shipping.primary mssql.log_shipping.secondary wait.tcp wait.http wait.log wait.until",
        ),
        |s| s.timeout.0 == 300 * 1000,
    );
    same(list("slony.copy mssql.log_shipping.copy mssql.log_shipping.recover wait.pause"), |s| {
        s.timeout.0 == 3600 * 1000
    });
    same(list("mssql.backup mssql.restore mssql.log_shipping.apply"), |s| s.timeout.0 == 4 * 3600 * 1000);
    same(list("exec.run exec.powershell mssql.ag.failover mssql.ag.force_failover"), |s| s.timeout.0 == 600 * 1000);
    same(list("slony.subscribe mssql.ag.synchronized"), |s| s.timeout.0 == 900 * 1000);
    same(list("slony.caught_up slony.verify"), |s| s.is_allowed_in_precheck() && !s.is_read_only());
    same(list("slony.caught_up slony.verify slony.evidence slony.lost_rows"), |s| s.is_check() && !s.is_read_only());
    same(list("service.stop process.stop exec.run pg.stop net.virtual_ip"), |s| s.has(StopsComponent));
    same(list("sql.query file.digest"), |s| s.has(Comparable));
    same(list("service.reload service.restart service.start service.stop"), |s| s.manages_service());
    same(list("exec.check file.digest host.room wait.pause"), |s| s.level == 4);
    same(
        list(
            "pg.logical.state dns.record pg.sync_slots replica. http.request service.reload wait.log
        net.virtual_ip file.edit",
        ),
        |s| s.level == 7,
    );
    same(list("pg."), |s| s.level == 5 || ["pg.logical.state", "pg.sync_slots"].contains(&s.name));
    same(list("file.line file.replace file.template slony.start wait.until exec.run wait.http"), |s| {
        !s.parameter_levels.is_empty()
    });
    same(list("mssql.ag.force_failover pg.force_promote replica.force_promote"), |s| s.needs_forced_run());
    same(list("mssql.ag.force_failover pg.force_promote replica.force_promote"), |s| s.planned_alternative.is_some());
    same(list("pg.promote pg.force_promote pg.synchronous"), |s| s.managed_alternative.is_some());
    same(list("replica."), |s| s.replica.is_some());
    same(list("replica.catch_up"), |s| s.replica == Some(ReplicaOperation::CatchUp));
    same(list("pg.follow pg.sync_slots replica.status"), |s| s.has(ConcernsStandby));
    same(list("pg.promote replica.promote"), |s| s.has(PromotesWithProof));
    same(list("pg.promote"), |s| s.has(PromotesWithProof) && s.has(UsesLocalServer));
    same(list("pg.promote"), |s| s.has(ResetsSynchronous));
    same(list("pg.synchronous"), |s| s.has(SetsSynchronous));
    same(list("pg.follow"), |s| s.has(Follows));
    same(list("exec.run"), |s| s.has(RunsProgram));
    same(list("pg.stop replica.stop"), |s| s.has(StopsServer));
    same(list("pg.stop"), |s| s.has(StopsServer) && s.has(StopsComponent));
    same(list("pg.start"), |s| s.has(StartsServer));
    same(list("pg.start service.start service.restart"), |s| s.has_any(&[StartsServer, StartsService]));
    same(list("service.stop service.restart"), |s| s.has(StopsService));
    same(list("service.stop"), |s| s.has(StopsService) && s.has(StopsComponent));
    same(list("process.stop pg.stop replica.stop pg.follow slony.stop"), |s| {
        s.has_any(&[StopsProcesses, StopsServer, Follows])
    });
    same(list("file."), |s| s.has(EditsFiles) || s.name == "file.digest");
    same(list("mssql. pg. slony. sql. wait."), |s| s.has_any(&[ConnectsToDatabase, UsesLocalServer, Waits]));
    same(list("mssql. slony. sql. pg.logical.state"), |s| s.has(ConnectsToDatabase));
    same(list("pg. replica. slony.start slony.stop net.virtual_ip"), |s| s.has(LinuxOnly));
    same(list("net.virtual_ip"), |s| s.has(HoldsAddress));
    same(list("pg.sync_slots"), |s| s.has(CopiesSlots));
    same(list("slony.lost_rows"), |s| s.has(ListsLostRows));
    same(list("mssql.ag.resume"), |s| s.has(DiscardsDivergedWrites));
    same(list("slony.subscribe slony.copy"), |s| (s.overwrites_data)(&json!({})));
    same(list("slony.subscribe slony.copy mssql.restore pg.follow"), |s| {
        (s.overwrites_data)(&json!({ "replace": true, "at_worst": "rewind" }))
    });
    same(list("sql."), |s| s.query_parameter.is_some());
    same(list("wait.log"), |s| s.run_time_parameter.is_some());
    same(list("sql.query file.digest pg.state exec.run exec.check wait.until http.request wait.http"), |s| {
        s.expect.is_some()
    });
    same(list("sql.query exec.check wait.until pg.state replica.status"), |s| !s.result_fields.is_empty());
    same(list("pg.state replica.status mssql.ag.sample slony.state mssql.log_shipping.state pg.logical.state"), |s| {
        s.database.is_some()
    });
    same(list("pg.state replica.status mssql.ag.sample"), |s| s.database.is_some_and(|own| own.rules().estimates_loss));
    same(list("pg.state"), |s| s.database.is_some() && s.has(UsesLocalServer));
}
