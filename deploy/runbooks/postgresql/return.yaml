# The role has moved, and the new primary could not be promoted: its disk is full, say. The server that was stopped for it takes
# the role back. Nothing is lost, since nobody has taken writes in between: both are on the timeline on which it was stopped.
runbook: return
description: Give the role back to the server that was stopped for a switchover
kind: planned
on_failure: rollback
prechecks:
  - name: The new primary has never taken writes
    on: old.database
    holds: later
    pg.state: { server: "${vars.server}", expect: "role == 'standby' || role == 'ended'" }
    refuse: "${old.name} takes writes, or has taken some: use switchover or failover"
  - name: The server that takes the role back was stopped in order
    on: new.database
    holds: later
    pg.state: { server: "${vars.server}", expect: role == 'stopped' }
    refuse: "${new.name} was not stopped in order, and may lack commits: use failover"
steps:
  - name: A promotion that is still under way ends
    on: old.database
    pg.stop: { server: "${vars.server}", checkpoint: false }
  - name: Where the server stands that takes the role back
    on: new.database
    pg.state: { server: "${vars.server}", expect: role == 'stopped' }
    register: stopped
  - name: Nobody has gone on from there
    on: old.database
    pg.state: { server: "${vars.server}", expect: "(role == 'standby' || role == 'ended') && timeline == ${stopped.timeline}" }
  - role.transfer: {}
  - name: It takes writes again
    on: new.database
    pg.start: { server: "${vars.server}", role: primary }
  - name: The others follow it
    on: [old.database, others.database]
    unreachable: skip
    on_failure: continue
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
