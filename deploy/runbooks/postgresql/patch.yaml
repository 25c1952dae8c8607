# A new minor version: first on the standbys, one after the other, then on the primary once another one has taken its role.
runbook: patch
description: Install a minor version everywhere, with one short switchover
on_failure: rollback
prechecks:
  - name: The new primary follows, and is close behind
    on: new.database
    pg.ready: { server: "${vars.server}" }
    refuse: Look at "baton status ${group.name}"
steps:
  - name: Install it on the standbys
    on: [new.database, others.database]
    parallel: 1
    timeout: 30m
    exec.run: { argv: "${vars.patch}", environment: { DEBIAN_FRONTEND: noninteractive }, repeatable: true }
  - name: Each follows again
    on: [new.database, others.database]
    pg.start: { server: "${vars.server}", role: standby }
  - name: The new primary is close behind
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
  - name: The old primary stops, once its standbys have everything
    on: old.database
    timeout: 2m
    pg.stop: { server: "${vars.server}" }
    register: stopped
    undo: { pg.start: { server: "${vars.server}", role: primary } }
  - name: The new primary has all of it
    on: new.database
    timeout: 10s
    pg.ready: { server: "${vars.server}", proof: "${stopped}" }
  - role.transfer: {}
  - name: The new primary takes writes
    on: new.database
    pg.promote: { server: "${vars.server}", proof: "${stopped}" }
    keep: waited
  - name: The others follow it
    on: [old.database, others.database]
    unreachable: skip
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
  - name: Install it on the old primary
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
  # Commits do not wait for delayed standbys.
  - name: Commits wait for the standbys again
    when: has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: new.database
    pg.synchronous:
      server: "${vars.server}"
      standbys: >-
        ${group.members.map(name, group.members[name].database.name).filter(name, name != new.database.name
        && !(name in servers && servers[name] != null && has(servers[name].delay_ms) && servers[name].delay_ms > 0))}
    keep: waited
