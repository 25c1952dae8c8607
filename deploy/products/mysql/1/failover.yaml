# The primary is lost, and with it the writes that the replica has not received. The rejoin runbook saves them.
runbook: failover
description: Promote the replica after the primary is lost
kind: forced
let:
  has_tables: EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema NOT IN ${system_schemas})
prechecks:
  - name: Check that the replica is up and has replication configured
    on: new.db
    exec.check:
      argv: [--vertical, -e, "SHOW REPLICA STATUS; SELECT ${has_tables} AS Has_Data, ${has_unfinished_clone} AS Cloning"]
      expect: "(output.contains('Replica_SQL_Running:') || ${accepted_data_loss} && output.contains('Has_Data: 1')) && output.endsWith('Cloning: 0')"
    refuse: Start MySQL on ${new.name}. A former primary needs --accept-data-loss. Otherwise its data may be incomplete, so restore the primary or a backup instead
    guard: replica
  - name: Check that no lock blocks the replica
    when: accepted_data_loss
    on: new.db
    exec.check:
      argv: [-Ne, "SELECT state FROM performance_schema.processlist WHERE user = 'system user' AND state LIKE 'Waiting for % lock'"]
      expect: ${no_output}
    refuse: Find the session that holds the lock with SHOW PROCESSLIST on ${new.name}, and end it with KILL
steps:
  - { include: save_options, on: new.db, on_failure: continue }
  - name: Make the old primary read-only, unless it is down
    on: old.db
    unreachable: skip
    timeout: 10s
    exec.run: { argv: "${client}", stdin: "${make_read_only.stdin}", expect: "exit_code == 0 || ${is_server_down}" }
  # A former primary has no replication configured, which is error 1200 or 1871.
  - name: Stop receiving from the old primary
    on: new.db
    exec.run: { argv: "${client}", stdin: START REPLICA SQL_THREAD; STOP REPLICA IO_THREAD, expect: "exit_code == 0 || ${accepted_data_loss} && stderr.matches('ERROR (1200|1871)')" }
    undo: { exec.run: { argv: "${client}", stdin: START REPLICA } }
  # If data loss is accepted, the wait also ends when the replica has failed or is delayed.
  - name: Apply the relay log
    on: new.db
    wait.until:
      argv: [--vertical]
      stdin: |
        SHOW REPLICA STATUS;
        SELECT GTID_SUBSET(received_transaction_set, @@global.gtid_executed) AS Applied
          FROM performance_schema.replication_connection_status WHERE channel_name = '';
      expect: >-
        output.endsWith('Applied: 1')
        || ${accepted_data_loss} && (!output.contains('Replica_SQL_Running: Yes') || output.matches('SQL_Remaining_Delay: [0-9]'))
  - include: promote
