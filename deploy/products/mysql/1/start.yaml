# MySQL is read-only after each start. This makes the primary accept writes again.
runbook: start
description: Make a restarted primary writable
prechecks:
  - name: Check that the primary is up and is not a replica
    on: old.db
    exec.check: { argv: "${show_replica_status}", expect: "${no_output}" }
    refuse: Start MySQL on ${old.name}. If it is up, check SHOW REPLICA STATUS there
steps:
  - { name: Make the primary writable, on: old.db, exec.run: "${make_writable}" }
  - hook: after_promote
