# MariaDB is read-only after each start. This makes the primary accept writes again.
runbook: start
inputs:
  emergency: { type: boolean, default: false, description: turn semi-synchronous replication off }
prechecks:
  - name: Check that the primary is up and is not a replica
    on: old.db
    exec.check: { argv: "${show_replica_status}", expect: "${no_output}" }
    refuse: Start MariaDB on ${old.name}. If it is up and no other server takes writes, let it apply its relay log, and run STOP SLAVE; RESET SLAVE ALL there
steps:
  - name: Turn semi-synchronous replication off, until you turn it on again
    when: input.emergency
    on: old.db
    exec.run: { argv: [-e, SET GLOBAL rpl_semi_sync_master_enabled = OFF] }
  - { name: Make the primary writable, on: old.db, exec.run: "${make_writable}" }
  - hook: after_promote
