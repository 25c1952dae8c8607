# Minor version upgrade: the standbys first, one at a time, then the old primary after a switchover.
runbook: patch
description: Install a minor version on all servers, with one short switchover
on_failure: rollback
prechecks:
  - name: Check that the new primary is streaming with low lag
    on: new.database
    pg.ready: { server: "${vars.server}" }
    refuse: Check "baton status ${group.name}"
steps:
  - name: Install the update on the standbys
    on: [new.database, others.database]
    parallel: 1
    timeout: 30m
    exec.run: { argv: "${vars.patch}", environment: { DEBIAN_FRONTEND: noninteractive }, repeatable: true }
  - name: Start the updated standbys
    on: [new.database, others.database]
    pg.start: { server: "${vars.server}", role: standby }
  - name: Wait for the new primary to catch up
    on: new.database
    timeout: 5m
    retry: { attempts: 20, delay: 5s }
    pg.ready: { server: "${vars.server}" }
  # The installation takes minutes, so the checks at the start of the run are out of date.
  - name: Read the WAL position of the primary
    on: old.database
    pg.state: { server: "${vars.server}", expect: role == 'primary' }
    register: position
  - name: Wait until the new primary has replayed that position
    on: new.database
    timeout: 30s
    pg.ready:
      server: "${vars.server}"
      proof: { system: "${position.system}", timeline: "${position.timeline}", wal: "${position.wal}" }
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
  - name: Install the update on the old primary
    on: old.database
    timeout: 30m
    exec.run: { argv: "${vars.patch}", environment: { DEBIAN_FRONTEND: noninteractive }, repeatable: true }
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
