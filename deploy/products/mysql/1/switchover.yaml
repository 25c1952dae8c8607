# Both servers run. No write is lost. If a step fails before the role transfer, the old primary accepts writes again.
runbook: switchover
description: Move the primary role and the scheduled events to the replica without data loss
on_failure: rollback
let:
  restoring_query: >-
    SELECT GROUP_CONCAT(${alter_event}, ' ', TRIM(TRAILING 'D' FROM status), ';' SEPARATOR ' ')
    FROM information_schema.events WHERE status IN ('ENABLED', 'DISABLED') HAVING COUNT(*) > 0
  restore_events:
    argv: "${client + file_options}"
    stdin: |
      SET sql_log_bin = 0;
      ${events.output.endsWith('.sql') ? 'source ' + vars.save_dir + '/' + host.name + '-' : ''}${events.output}
prechecks:
  - name: Check that the replica is replicating
    on: new.db
    exec.check: { argv: "${show_replica_status}", expect: "${is_replicating}" }
    refuse: Check SHOW REPLICA STATUS on ${new.name}, or run "baton run ${group.name} rejoin -i member=${new.name}"
  - { include: check_password, on: old.db }
steps:
  - { include: save_options, on: new.db }
  - { include: read_script, on: old.db, with: { title: Read which scheduled events are enabled, query: "${restoring_query}", result: events } }
  - { include: save_script, on: [old.db, new.db], with: { query: "${restoring_query}", file: "${events.output}", address: "${old.db.address}" } }
  - name: Read whether the event scheduler is on
    on: old.db
    exec.check: { argv: [-Ne, "SELECT IF(@@event_scheduler = 'ON', 'ON', 'OFF')"] }
    register: scheduler
  - { include: disable_events, on: old.db, with: { undo: { exec.run: "${restore_events}" } } }
  - name: Wait for the running events
    on: old.db
    timeout: 30s
    wait.until:
      argv: [-Ne, "SELECT processlist_id, processlist_info FROM performance_schema.threads WHERE name = 'thread/sql/event_worker'"]
      every: 200ms
      expect: ${no_output}
  # This waits for running writes and table locks, and blocks new writes meanwhile.
  - name: Make the old primary read-only
    on: old.db
    exec.run: { argv: "${client}", stdin: SET lock_wait_timeout = 5; SET GLOBAL super_read_only = 1 }
    undo: { exec.run: "${make_writable}" }
  - { name: Read the old primary's GTIDs, on: old.db, exec.check: { argv: [-Ne, SELECT @@global.gtid_executed], expect: "${fits_in_result}" }, register: last }
  - name: Wait until the replica has exactly those GTIDs
    on: new.db
    exec.check:
      argv: [-N]
      stdin: |
        SET @last = '${last.output}';
        SELECT CONCAT('not applied: ', GTID_SUBTRACT(@last, @@global.gtid_executed)) FROM DUAL WHERE WAIT_FOR_EXECUTED_GTID_SET(@last, 30);
        SELECT CONCAT('errant: ', GTID_SUBTRACT(@@global.gtid_executed, @last)) FROM DUAL WHERE NOT GTID_SUBSET(@@global.gtid_executed, @last);
      expect: ${no_output}
  - include: promote
  # A scheduler that is DISABLED cannot be changed. The event-scheduler probe reports it.
  - name: Set the event scheduler as on the old primary
    on: new.db
    exec.run:
      argv: "${client}"
      stdin: |
        SET @change = IF(@@event_scheduler = 'DISABLED', 'DO 0', 'SET GLOBAL event_scheduler = ${scheduler.output}');
        PREPARE change_scheduler FROM @change; EXECUTE change_scheduler;
  - { name: Enable the scheduled events on the new primary, on: new.db, exec.run: "${restore_events}" }
  - { include: replicate_from, on: old.db, with: { title: Make the old primary a replica, primary: "${new}" } }
