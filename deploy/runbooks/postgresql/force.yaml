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
    pg.state: { server: "${vars.server}", expect: "role == 'standby' || role == 'primary'" }
    refuse: Start or restart PostgreSQL on ${new.database.name} as a standby first, or choose another member with --to
    guard: target-running
  - name: Read the WAL positions of the other standbys
    on: others.database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.state: { server: "${vars.server}" }
steps:
  - name: Stop the old primary, if its host is reachable
    on: old.database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.stop: { server: "${vars.server}", checkpoint: false }
  - role.transfer: {}
  - name: Promote the new primary, allowing data loss
    on: new.database
    pg.force_promote: { server: "${vars.server}", accept_data_loss: "${accepted_data_loss}" }
    keep: waited
  - name: Point the other standbys to the new primary
    on: others.database
    unreachable: skip
    on_failure: continue
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
