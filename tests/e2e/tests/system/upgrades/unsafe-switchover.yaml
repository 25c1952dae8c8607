# Another server takes writes. Nothing is lost, and clients wait for less than a second.
runbook: switchover
description: Move the primary to a standby, without loss
prechecks:
  - name: The new primary follows, and is close behind
    on: new.database
    pg.ready: { server: "${vars.server}" }
    refuse: Look at "baton status ${group.name}"; a standby that does not follow comes back with "baton run ${group.name} rejoin -i member=${new.name}"
steps:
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
  - name: Commits wait for the standbys again
    when: has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: new.database
    pg.synchronous:
      server: "${vars.server}"
      standbys: "${group.members.filter(name, name != new.name).map(name, group.members[name].database.name)}"
    keep: waited
