# Minor version upgrade: the standbys first, one at a time, then the old primary after a switchover.
runbook: patch
description: Install a minor version on all servers, with one short switchover
on_failure: rollback
let:
  install: { argv: "${vars.patch}", environment: { DEBIAN_FRONTEND: noninteractive }, repeatable: true }
prechecks:
  - { include: check_target, with: { hint: "" } }
steps:
  - name: Install the update on the standbys
    on: [new.database, others.database]
    parallel: 1
    timeout: 30m
    exec.run: "${install}"
  - name: Start the updated standbys
    on: [new.database, others.database]
    pg.start: { role: standby }
  - name: Wait for the new primary to catch up
    on: new.database
    timeout: 5m
    retry: { attempts: 20, delay: 5s }
    pg.ready: {}
  # The installation takes minutes, so the checks at the start of the run are out of date.
  - name: Read the WAL position of the primary
    on: old.database
    pg.state: { expect: "${is_primary}" }
    register: position
  - name: Wait until the new primary has replayed that position
    on: new.database
    timeout: 30s
    pg.ready:
      proof: { system: "${position.system}", timeline: "${position.timeline}", wal: "${position.wal}" }
  - include: switch_over
  - name: Install the update on the old primary
    on: old.database
    timeout: 30m
    exec.run: "${install}"
  - include: restore_synchronous_after_move
  - include: archive_wal
