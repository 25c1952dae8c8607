# MySQL is read-only after each start. This makes the primary accept writes again.
runbook: start
description: Make a restarted primary writable
inputs:
  emergency: { type: boolean, default: false, description: turn semi-synchronous replication off }
prechecks:
  - name: Check that the primary is up and is not a replica
    on: old.db
    exec.check: { argv: "${show_replica_status}", expect: "${no_output}" }
    refuse: Start MySQL on ${old.name}. If it is up and no other server takes writes, let it apply its relay log, and run STOP REPLICA; RESET REPLICA ALL there
steps:
  - name: Turn semi-synchronous replication off, until you turn it on again
    when: input.emergency
    on: old.db
    exec.run:
      argv: "${client}"
      # The variable exists only with a plugin, which also decides its name.
      stdin: |
        SELECT COALESCE(CONCAT('SET GLOBAL ', MAX(variable_name), ' = OFF'), 'DO 0') INTO @statement
          FROM performance_schema.global_variables WHERE variable_name RLIKE '^rpl_semi_sync_(source|master)_enabled$';
        PREPARE turn_off FROM @statement; EXECUTE turn_off;
  - { name: Make the primary writable, on: old.db, exec.run: "${make_writable}" }
  - hook: after_promote
