# For when no standby is proven to have every commit and you cannot wait for the old primary. Unreplicated commits are
# lost.
# Choose the most advanced standby: baton plan shows each WAL position.
runbook: force
description: Replace a lost primary, losing the commits that no standby has received
kind: forced
prechecks:
  - name: Check that the new primary is running
    on: new.database
    timeout: 10s
    pg.state: { expect: "role == 'standby' || role == 'primary'" }
    refuse: Start or restart PostgreSQL on ${new.database.name} as a standby first, or choose another member with --to
    guard: target-running
  - name: Read the WAL positions of the other standbys
    on: others.database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.state: {}
steps:
  - name: Stop the old primary, if its host is reachable
    on: old.database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.stop: { checkpoint: false }
  - role.transfer: {}
  - name: Promote the new primary, allowing data loss
    on: new.database
    pg.force_promote: { accept_data_loss: "${accepted_data_loss}" }
    keep: waited
  - hook: after_promote
  - include: repoint_standbys
  - include: archive_wal
