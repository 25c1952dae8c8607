# Teradata Data Mover, "Failover Process" (20.01), after "dmcluster config": restarts the services in active mode on the
# primary servers, stops the secondary components, and starts monitoring the active ones. Run it after applying the
# group, and whenever the state of the services is unclear. It moves no role and copies no data.
runbook: configure
description: Restart Data Mover on the primary servers, stop it on the secondary servers, and start monitoring
kind: maintenance
vars:
  # Optional file in which the epoch is recorded for the site's own use. Data Mover does not read it.
  daemon_properties: ""
  # Logical replication from the active repository to the standby. Without it, the group uses only its sync service.
  replication: { connection: repository, subscription: "", slot: "", publication: "", behind_max: 0 }
  # A command on the daemon's host that lists running jobs, and the condition that means none are running.
  jobs: { argv: [], expect: "" }
  # Whether the agents of both sides serve whichever daemon is active.
  shared_agents: false
  # Both brokers as named in the daemon and agent settings, and the paths of those settings files.
  brokers: []
  settings: { daemon: "", agent: "" }
  # The servers on which dmcluster's own monitor may run.
  monitors: []
require:
  # After a failover the original repository is stale, and synchronization would run in the wrong direction.
  - expect: group.primary == vars.home
    because: "${group.primary} is active instead of ${vars.home}: switch back first (baton run ${group.name} switchback)"
prechecks:
  - name: Check that the repository responds on the primary server
    on: old.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository on ${old.repository.name}, then start this again
  - name: Check that the repository responds on the secondary server
    on: others.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository on the secondary server, then start this again
  - name: Check that Baton may alter the secondary repository's subscription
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
      Set vars.replication to the result of "select subname, subslotname, subpublications from pg_subscription" in the secondary
      repository, and make its connection log in as the subscription's owner
  - name: Check that Baton may alter the primary repository's publication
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
      Make the vars.replication connection log in as the publication's owner, with the REPLICATION attribute. If the publication is missing,
      set up replication again with dmcluster
  # Without the slot nothing is replicated, which would otherwise show only after Data Mover has restarted.
  - name: Check that the primary repository has a replication slot for the secondary
    when: vars.replication.subscription != ''
    on: old.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: select slot_name from pg_replication_slots where slot_name = $1
      params: ["${vars.replication.slot}"]
      expect: size(rows) == 1
    refuse: Set up replication again with dmcluster
  - name: Check that no job is running
    when: size(vars.jobs.argv) > 0
    on: old.daemon
    exec.check: { argv: "${vars.jobs.argv}", expect: "${vars.jobs.expect}" }
    refuse: Wait for the jobs to finish, or stop them. Stopping the agents would terminate them
    guard: jobs
  # An agent configured with only one broker keeps connecting to it after it has failed.
  - name: Check that both daemons are configured with both brokers
    when: size(vars.brokers) > 0
    on: daemon
    exec.check:
      argv: [/bin/grep, -E, "^[[:space:]]*broker[.]url", "${has(host.vars.settings) ? host.vars.settings : vars.settings.daemon}"]
      expect: "${vars.brokers}.all(name, output.contains(name))"
    refuse: List both brokers in broker.url, and restart the daemon
  - name: Check that all agents are configured with both brokers
    when: size(vars.brokers) > 0
    on: agent
    unreachable: skip
    exec.check:
      argv: [/bin/grep, -E, "^[[:space:]]*broker[.]url", "${has(host.vars.settings) ? host.vars.settings : vars.settings.agent}"]
      expect: "${vars.brokers}.all(name, output.contains(name))"
    refuse: List both brokers in broker.url, and restart the agent
  - name: Check that dmcluster's monitor is not running on the Data Mover servers
    on: [daemon, agent]
    unreachable: skip
    process.running: { arguments_contain: DMFailover.jar, running: false }
    refuse: Stop dmcluster's monitor. Baton and dmcluster must not both control failover
  - name: Check that dmcluster's monitor is not running on ${item}
    for: "${vars.monitors}"
    on: "host:${item}"
    process.running: { arguments_contain: DMFailover.jar, running: false }
    refuse: Stop dmcluster's monitor. Baton and dmcluster must not both control failover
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
      - name: Stop synchronization on the secondary server
        on: others.repository
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  - name: Record that the secondary server is standby
    when: vars.daemon_properties != ''
    on: others.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: standby }

  # An abort undoes steps in reverse order, so each service starts after its dependencies.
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
  - name: Record the epoch and that the primary server is active
    when: vars.daemon_properties != ''
    on: old.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: active, cluster.epoch: "${string(group.epoch)}" }

  # The daemon and agents need ActiveMQ at startup, and the REST service needs the daemon.
  - name: Start ActiveMQ on the primary server
    on: old.activemq
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.activemq}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
  # A failed agent does not block the start: the daemon uses the others, and the run records the failure.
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
  - name: Start synchronization from the primary server to the secondary
    on: old.repository
    retry: { attempts: 5, delay: 2s }
    service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  - name: Enable the secondary repository's subscription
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
  # The services may have been stopped since: a restarted Baton agent that reaches no coordinator within a second stops
  # exclusive components. Services that are still running are not affected.
  - together:
      - name: Ensure that ActiveMQ is still running
        on: old.activemq
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.activemq}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
      - name: Ensure that the bundled DSA is still running
        when: vars.dsa
        on: old.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: Ensure that the agents are still running
        on: old.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: Ensure that the Data Mover daemon is still running
        on: old.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
      - name: Ensure that the REST service is still running
        on: old.rest
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.rest}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
      - name: Ensure that synchronization is still running
        on: old.repository
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  # In case an earlier failover left the group limited and an operator switched back manually.
  - automatic.rearm: {}
