# Planned switchover. No data is lost, and clients wait for less than a second.
runbook: switchover
description: Switch over to a standby without data loss
on_failure: rollback
prechecks:
  - name: Check that the new primary is streaming with low lag
    on: new.database
    pg.ready: { server: "${vars.server}" }
    refuse: Check "baton status ${group.name}". If the standby is not replicating, run "baton run ${group.name} rejoin -i member=${new.name}"
steps:
  - name: Stop the old primary after it has sent all WAL
    on: old.database
    timeout: 2m
    pg.stop: { server: "${vars.server}" }
    register: stopped
    undo: { pg.start: { server: "${vars.server}", role: primary } }
  - name: Check that the new primary has received all WAL
    on: new.database
    timeout: 10s
    pg.ready: { server: "${vars.server}", proof: "${stopped}" }
  - role.transfer: {}
  - name: Promote the new primary
    on: new.database
    pg.promote: { server: "${vars.server}", proof: "${stopped}" }
    keep: waited
  - name: Point the other servers to the new primary
    on: [old.database, others.database]
    unreachable: skip
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
  - name: Read the replication settings of all servers
    when: has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.state: { server: "${vars.server}" }
    register: servers
  # Delayed standbys are excluded from synchronous replication.
  - name: Re-enable synchronous replication
    when: has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: new.database
    pg.synchronous:
      server: "${vars.server}"
      standbys: >-
        ${group.members.map(name, group.members[name].database.name).filter(name, name != new.database.name
        && !(name in servers && servers[name] != null && has(servers[name].delay_ms) && servers[name].delay_ms > 0))}
    keep: waited
