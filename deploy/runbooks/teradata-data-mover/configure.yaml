# Teradata Data Mover, "Failover Process" (20.01), after "dmcluster config": services are stopped and restarted in active mode on the
# primary servers, secondary components are stopped, and from then on the active ones are watched. Run it once the group is applied,
# and again whenever nobody is sure what runs where. It moves nothing and copies nothing.
runbook: configure
description: Restart Data Mover on the primary servers, stop it on the secondary ones, and watch it
kind: maintenance
vars:
  # A file in which the epoch is noted for the site's own records, where the group names one. Data Mover does not read it.
  daemon_properties: ""
  # What carries the active repository's changes to the other one. A group without it has its sync service alone.
  replication: { connection: repository, subscription: "", slot: "", publication: "", behind_max: 0 }
  # A program on the daemon's host that says what runs, and what it says where nothing does.
  jobs: { argv: [], expect: "" }
  # Whether agents of both sides work for whichever daemon is active.
  shared_agents: false
  # Both brokers, as the settings of daemon and agents name them, and where these are.
  brokers: []
  settings: { daemon: "", agent: "" }
  # The servers on which dmcluster's own monitor may run.
  monitors: []
require:
  # While failed over the repository of the original side is old, and synchronization would go the wrong way.
  - expect: group.primary == vars.home
    because: "${group.primary} is active, and not ${vars.home}: switch back first (baton run ${group.name} switchback)"
prechecks:
  - name: The repository answers on the primary server
    on: old.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository on ${old.repository.name}, then start this again
  - name: The repository answers on the secondary server
    on: others.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository there, then start this again
  - name: Baton may switch the subscription of the secondary repository
    when: vars.replication.subscription != ''
    on: others.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: >-
        select pg_has_role(subowner, 'USAGE') as allowed, subslotname = $2 and $3 = any(subpublications) as named from pg_subscription
        where subname = $1 and subdbid = (select oid from pg_database where datname = current_database())
      params: ["${vars.replication.subscription}", "${vars.replication.slot}", "${vars.replication.publication}"]
      expect: size(rows) == 1 && rows[0].allowed && rows[0].named
    refuse: >-
      Write into vars.replication what "select subname, subslotname, subpublications from pg_subscription" says in the secondary
      repository, and let its connection log in as the subscription's owner
  - name: Baton may renew what the primary repository publishes
    when: vars.replication.subscription != ''
    on: old.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: >-
        select (select rolsuper or rolreplication from pg_roles where rolname = current_user) as allowed,
        exists (select 1 from pg_publication where pubname = $1 and pg_has_role(pubowner, 'USAGE')) as published
      params: ["${vars.replication.publication}"]
      expect: rows[0].allowed && rows[0].published
    refuse: >-
      Let the connection of vars.replication log in as the publication's owner, who may replicate. If the publication is gone, set up
      replication as on the first day, by dmcluster
  # Without it nothing is sent, and that would be seen when Data Mover has been restarted.
  - name: The primary repository keeps a slot for the secondary one
    when: vars.replication.subscription != ''
    on: old.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: select slot_name from pg_replication_slots where slot_name = $1
      params: ["${vars.replication.slot}"]
      expect: size(rows) == 1
    refuse: Set up replication as on the first day, by dmcluster
  - name: No job runs
    when: size(vars.jobs.argv) > 0
    on: old.daemon
    exec.check: { argv: "${vars.jobs.argv}", expect: "${vars.jobs.expect}" }
    refuse: Let the jobs end, or stop them. They end with the agents that they run on
    guard: jobs
  # An agent that knows one broker alone goes on calling it when it is dead.
  - name: The settings of both daemons name both brokers
    when: size(vars.brokers) > 0
    on: daemon
    exec.check:
      argv: [/bin/grep, -E, "^[[:space:]]*broker[.]url", "${has(host.vars.settings) ? host.vars.settings : vars.settings.daemon}"]
      expect: "${vars.brokers}.all(name, output.contains(name))"
    refuse: Write both brokers into broker.url, and restart the daemon
  - name: The settings of all agents name both brokers
    when: size(vars.brokers) > 0
    on: agent
    unreachable: skip
    exec.check:
      argv: [/bin/grep, -E, "^[[:space:]]*broker[.]url", "${has(host.vars.settings) ? host.vars.settings : vars.settings.agent}"]
      expect: "${vars.brokers}.all(name, output.contains(name))"
    refuse: Write both brokers into broker.url, and restart the agent
  - name: dmcluster does not watch the servers from one of them
    on: [daemon, agent]
    unreachable: skip
    process.running: { arguments_contain: DMFailover.jar, running: false }
    refuse: Stop dmcluster's monitor. Only one of the two may decide
  - name: dmcluster does not watch the servers from ${item}
    for: "${vars.monitors}"
    on: "host:${item}"
    process.running: { arguments_contain: DMFailover.jar, running: false }
    refuse: Stop dmcluster's monitor. Only one of the two may decide
steps:
  - together:
      - name: Stop the REST service on the secondary server
        on: others.rest
        service.stop: { name: "${vars.services.rest}", manager: "${vars.managers.components}" }
      - name: Stop the Data Mover daemon on the secondary server
        on: others.daemon
        service.stop: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" }
      - name: Stop the agents on the secondary servers
        when: "!vars.shared_agents"
        on: others.agent
        unreachable: skip
        service.stop: { name: "${vars.services.agent}", manager: "${vars.managers.components}" }
      - name: Stop ActiveMQ on the secondary server
        on: others.activemq
        service.stop: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" }
      - name: Stop the bundled DSA on the secondary server
        when: vars.dsa
        on: others.daemon
        service.stop: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: Synchronization does not run on the secondary server
        on: others.repository
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  - name: Note that the secondary server is standby
    when: vars.daemon_properties != ''
    on: others.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: standby }

  # An abort undoes the last one first, so that each finds what it looks for when it starts.
  - together:
      - name: Stop the REST service on the primary server
        on: old.rest
        service.stop: { name: "${vars.services.rest}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.rest}", manager: "${vars.managers.components}" } }
      - name: Stop the Data Mover daemon on the primary server
        on: old.daemon
        service.stop: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" } }
      - name: Stop the agents on the primary servers
        on: old.agent
        unreachable: skip
        service.stop: { name: "${vars.services.agent}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.agent}", manager: "${vars.managers.components}" } }
      - name: Stop the bundled DSA on the primary server
        when: vars.dsa
        on: old.daemon
        service.stop: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" } }
      - name: Stop ActiveMQ on the primary server
        on: old.activemq
        service.stop: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" } }
  - name: Note that the primary server is active, and the epoch
    when: vars.daemon_properties != ''
    on: old.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: active, cluster.epoch: "${string(group.epoch)}" }

  # Daemon and agents look for ActiveMQ when they start, and the REST service for the daemon.
  - name: Start ActiveMQ on the primary server
    on: old.activemq
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.activemq}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
  # One agent that does not start is no reason to stay down: the daemon works with those that do, and the record says which did not.
  - together:
      - name: Start the bundled DSA on the primary server
        when: vars.dsa
        on: old.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: Start the agents on the primary servers
        on: old.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: Start the Data Mover daemon on the primary server
        on: old.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
  - name: Start the REST service on the primary server
    on: old.rest
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.rest}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
  - name: Synchronization runs, from the primary server to the secondary one
    on: old.repository
    retry: { attempts: 5, delay: 2s }
    service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  - name: The subscription of the secondary repository is enabled
    when: vars.replication.subscription != ''
    on: others.repository
    retry: { attempts: 5, delay: 2s }
    sql.exec:
      connection: "${vars.replication.connection}"
      statements: [{ sql: 'alter subscription "${vars.replication.subscription}" enable' }]
      unless: { sql: select exists (select 1 from pg_subscription where subname = $1 and subenabled), params: ["${vars.replication.subscription}"] }
  - name: Read the WAL position of the primary repository
    when: vars.replication.subscription != ''
    on: old.repository
    sql.query: { connection: "${vars.replication.connection}", sql: "select pg_current_wal_flush_lsn()::text as lsn" }
    register: written
  # An active slot proves nothing: an apply worker that fails on a conflict connects again and again.
  - name: Wait for the secondary repository to confirm that position
    when: vars.replication.subscription != ''
    on: old.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: select active, confirmed_flush_lsn >= $2::text::pg_lsn as confirmed from pg_replication_slots where slot_name = $1
      params: ["${vars.replication.slot}", "${written.rows[0].lsn}"]
      expect: size(rows) == 1 && rows[0].active && rows[0].confirmed
      wait: true
    timeout: 10m
  # What was started may have been stopped since: an agent that is started again and hears no coordinator for a second stops what is
  # exclusive. Where it still runs nothing happens.
  - together:
      - name: ActiveMQ still runs, or is started again
        on: old.activemq
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.activemq}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
      - name: The bundled DSA still runs, or is started again
        when: vars.dsa
        on: old.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: The agents still run, or are started again
        on: old.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: The Data Mover daemon still runs, or is started again
        on: old.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
      - name: The REST service still answers, or is started again
        on: old.rest
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.rest}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
      - name: Synchronization still runs, or is started again
        on: old.repository
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  # Where an earlier failover had left the group limited and somebody went back by hand.
  - automatic.rearm: {}
