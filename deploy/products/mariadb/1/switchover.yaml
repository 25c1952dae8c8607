# Both servers run. No write is lost. If a step fails before the role transfer, the old primary accepts writes again.
runbook: switchover
on_failure: rollback
let:
  has_events: ${events.output != '0'}
  # An event can end, or be dropped, after it was listed.
  restore_events:
    stdin: |
      SET sql_log_bin = 0;
      DELIMITER //
      BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR 1539 DO 0;
        FOR saved IN (SELECT change_event FROM mysql.baton_events) DO EXECUTE IMMEDIATE saved.change_event; END FOR; END//
prechecks:
  - name: Check that the replica is replicating
    on: new.db
    exec.check:
      argv: "${show_replica_status}"
      expect: "output.contains('Slave_IO_Running: Yes') && output.contains('Slave_SQL_Running: Yes')"
    refuse: Check SHOW SLAVE STATUS on ${new.name}, or run "baton run ${group.name} rejoin -i member=${new.name}"
  - { include: check_password, on: old.db }
steps:
  - { include: save_options, on: new.db }
  - name: Count the scheduled events
    on: old.db
    exec.check: { argv: [-Ne, "SELECT COUNT(*) FROM information_schema.events WHERE status IN ('ENABLED', 'DISABLED')"] }
    register: events
  # A registered result holds only 8 KiB, so replication carries the list. As a statement, it would list the replica's events.
  - name: Save which scheduled events are enabled
    when: has_events
    on: old.db
    timeout: 1m
    exec.run:
      stdin: |
        SET autocommit = 1, binlog_format = 'ROW', lock_wait_timeout = 5;
        CREATE OR REPLACE TABLE mysql.baton_events (id INT AUTO_INCREMENT PRIMARY KEY, change_event TEXT CHARACTER SET utf8mb4) ENGINE = InnoDB;
        INSERT INTO mysql.baton_events (change_event) SELECT CONCAT(${alter_event}, ' ', TRIM(TRAILING 'D' FROM status))
          FROM information_schema.events WHERE status IN ('ENABLED', 'DISABLED');
  - { name: Read whether the event scheduler is on, on: old.db, exec.check: "${read_scheduler}", register: scheduler }
  - name: Disable the scheduled events
    when: has_events
    on: old.db
    exec.run:
      stdin: |
        SET sql_log_bin = 0;
        ${disable_events}
    undo: { exec.run: "${restore_events}" }
  - name: Wait for the running events
    on: old.db
    timeout: 30s
    wait.until:
      argv: [-Ne, "SELECT id, db, info FROM information_schema.processlist WHERE command = 'Connect' AND db IS NOT NULL AND user != 'system user'"]
      every: 200ms
      expect: ${no_output}
  # This waits for running writes and table locks, and blocks new writes meanwhile.
  - name: Make the old primary read-only
    on: old.db
    exec.run: { argv: [-e, SET lock_wait_timeout = 5; SET GLOBAL read_only = 1] }
    undo: { exec.run: "${make_writable}" }
  - { name: Read the old primary's last GTID, on: old.db, exec.check: { argv: [-Ne, SELECT @@gtid_binlog_pos] }, register: last }
  - name: Wait until the replica has applied that GTID
    on: new.db
    exec.check: { argv: [-Ne, "SELECT MASTER_GTID_WAIT('${last.output}', 30)"], expect: "${prints_zero}" }
  - include: promote
  # A scheduler that is DISABLED cannot be changed. The event-scheduler probe reports it.
  - name: Set the event scheduler as on the old primary
    on: new.db
    exec.run:
      stdin: EXECUTE IMMEDIATE IF(@@event_scheduler = 'DISABLED', 'DO 0', 'SET GLOBAL event_scheduler = ${scheduler.output}')
  - { name: Enable the scheduled events on the new primary, when: has_events, on: new.db, exec.run: "${restore_events}" }
  - include: replicate_from
    on: old.db
    with: { title: Make the old primary a replica, primary: "${new}", extra_options: ", MASTER_DEMOTE_TO_SLAVE=1" }
  - name: Drop the list of scheduled events
    when: has_events
    on: [old.db, new.db]
    unreachable: skip
    on_failure: continue
    exec.run: { argv: [-e, "SET sql_log_bin = 0, lock_wait_timeout = 5; DROP TABLE IF EXISTS mysql.baton_events"] }
