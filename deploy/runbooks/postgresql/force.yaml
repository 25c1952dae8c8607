# Nothing proves that a standby has every commit, and you cannot wait for the old primary. What it had not sent is lost.
# Take the standby that has the most: baton plan tells how far each is.
runbook: force
description: Replace a primary that is lost, and with it the commits that no standby has received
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
  - name: The old server stops taking writes, if its host can be reached
    on: old.database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.stop: { server: "${vars.server}", checkpoint: false }
  - role.transfer: {}
  - name: The new primary takes writes, with what it has
    on: new.database
    pg.force_promote: { server: "${vars.server}", accept_data_loss: "${accepted_data_loss}" }
    keep: waited
  - name: The other standbys follow it
    on: others.database
    unreachable: skip
    on_failure: continue
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
