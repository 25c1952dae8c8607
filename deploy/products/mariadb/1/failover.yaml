# The primary is lost, and with it the writes that the replica has not received. The rejoin runbook saves them.
runbook: failover
kind: forced
let:
  has_tables: EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema NOT IN ${system_schemas})
prechecks:
  # A rejoin empties the binary log, and configures replication only after the whole dump has been restored.
  # A former primary, or a replica that was promoted by hand, has no replication either, but has a binary log.
  - name: Check that the replica is up and has replication configured
    on: new.db
    exec.check:
      argv: [--connect-timeout=3, --vertical, -e, "SHOW SLAVE STATUS; SELECT @@gtid_binlog_pos != '' AND ${has_tables} AS Has_Data"]
      expect: "output.contains('Slave_SQL_Running:') || ${accepted_data_loss} && output.endsWith('Has_Data: 1')"
    refuse: Start MariaDB on ${new.name}. A former primary needs --accept-data-loss. Otherwise its data may be incomplete, so restore the primary or a backup instead
    guard: replica
  - name: Check that no lock blocks the replica
    when: accepted_data_loss
    on: new.db
    exec.check:
      argv: [--connect-timeout=3, -Ne, "SELECT state FROM information_schema.processlist WHERE user = 'system user' AND state LIKE 'Waiting for % lock'"]
      expect: ${no_output}
    refuse: Find the session that holds the lock with SHOW PROCESSLIST on ${new.name}, and end it with KILL
steps:
  - { include: save_options, on: new.db, on_failure: continue }
  - name: Make the old primary read-only, unless it is down
    on: old.db
    unreachable: skip
    timeout: 10s
    exec.run:
      argv: "${make_read_only.argv}"
      expect: exit_code == 0 || ${is_server_down}
  # In this order, because MariaDB deletes the relay log when a thread starts while both are stopped.
  # A former primary has no replication configured, which is error 1200.
  - name: Stop receiving from the old primary
    on: new.db
    exec.run: { argv: [-e, START SLAVE SQL_THREAD; STOP SLAVE IO_THREAD], expect: "exit_code == 0 || ${accepted_data_loss} && stderr.contains('ERROR 1200')" }
    undo: { exec.run: { argv: [-e, START SLAVE] } }
  # The applied GTID must equal the received one: "has read all relay log" appears while parallel workers still have transactions queued.
  # If data loss is accepted, the wait also ends when the replica has failed or is delayed, or has no received GTID to compare.
  - name: Apply the relay log
    on: new.db
    wait.until:
      argv: [-e, 'SELECT @@gtid_slave_pos AS Gtid_IO_Pos\G SHOW SLAVE STATUS\G']
      expect: >-
        size(lines.filter(line, line.endsWith(lines[1]))) == 2
        || ${accepted_data_loss} && (!output.contains('Slave_SQL_Running: Yes') || output.matches('SQL_Remaining_Delay: [0-9]')
        || output.contains('Using_Gtid: No') && output.contains('has read all relay log'))
  - include: promote
