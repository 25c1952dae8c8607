# Minor version upgrade: the standbys first, one at a time, then the old primary after a switchover.
runbook: patch
description: Install a minor version on all servers, with one short switchover
on_failure: rollback
prechecks:
  - { include: check_target, with: { hint: "" } }
steps:
  - include: update_standbys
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
  - include: update_old_primary
  - include: restore_synchronous_after_move
  - include: archive_wal
