# The state after "dmcluster config": restarts the services in active mode on the primary servers, stops the secondary
# components, and starts monitoring the active ones. Run it after applying the group, and whenever the state of the
# services is unclear. It moves no role and copies no data.
runbook: configure
description: Restart Data Mover on the primary servers, stop it on the secondary servers, and start monitoring
kind: maintenance
let:
  primary: { member: old, title: primary }
  secondary: { member: others, title: secondary }
blocks:
  # An agent configured with only one broker keeps connecting to it after it has failed.
  check_brokers:
    params: [role, title, file]
    steps:
      - name: Check that ${title} are configured with both brokers
        when: size(vars.brokers) > 0
        on: "${role}"
        exec.check:
          argv: [/bin/grep, -E, "^[[:space:]]*broker[.]url", "${file}"]
          expect: "${vars.brokers}.all(name, output.contains(name))"
        refuse: List both brokers in broker.url, and restart the ${role}
  check_monitor:
    params: [servers]
    steps:
      - name: Check that dmcluster's monitor is not running on ${servers}
        process.running: { arguments_contain: DMFailover.jar, running: false }
        refuse: Stop dmcluster's monitor. Baton and dmcluster must not both control failover
require:
  # After a failover the original repository is stale, and synchronization would run in the wrong direction.
  - { expect: "${is_home}", because: "${switch_back_first}" }
prechecks:
  - { include: check_repository, with: { side: "${primary}", server: "${old.repository.name}" } }
  - { include: check_repository, with: { side: "${secondary}", server: the secondary server } }
  - { include: check_replication_privileges, with: { publisher: old.repository, subscriber: others.repository } }
  # Without the slot nothing is replicated, which would otherwise show only after Data Mover has restarted.
  - name: Check that the primary repository has a replication slot for the secondary
    when: replicates
    on: old.repository
    sql.query: { sql: select slot_name from pg_replication_slots where slot_name = $1, params: ["${slot}"], expect: size(rows) == 1 }
    refuse: Set up replication again with dmcluster
  - include: check_jobs
  - { include: check_brokers, with: { role: daemon, title: both daemons, file: "${host.vars.local_daemon_settings}" } }
  - { include: check_brokers, with: { role: agent, title: all agents, file: "${host.vars.local_agent_settings}" }, unreachable: skip }
  - { include: check_monitor, with: { servers: the Data Mover servers }, on: [daemon, agent], unreachable: skip }
  - { include: check_monitor, with: { servers: "${item}" }, for: "${vars.monitors}", on: "host:${item}" }
steps:
  - together:
      - { include: stop, with: { service: "${rest}", side: "${secondary}", undo: null } }
      - { include: stop, with: { service: "${daemon}", side: "${secondary}", undo: null } }
      - { include: stop_agents, with: { side: "${secondary}", undo: null }, when: "!vars.shared_agents" }
      - { include: stop, with: { service: "${activemq}", side: "${secondary}", undo: null } }
      - { include: stop, with: { service: "${dsa}", side: "${secondary}", undo: null }, when: vars.dsa }
      - { include: stop, with: { service: "${sync}", side: "${secondary}", undo: null } }
  - { include: record_standby, with: { side: "${secondary}", undo: null } }
  - hook: before_stop
  - { include: stop_data_mover, with: { side: "${primary}" } }
  - { include: record_active, with: { side: "${primary}", epoch: "${group.epoch}" } }
  - { include: start_data_mover, with: { side: "${primary}" } }
  - { include: synchronize, with: { side: "${primary}", subscriber: others.repository, verb: Start } }
  - { include: ensure_all_running, with: { side: "${primary}" } }
  - { include: record_subscribed_tables, with: { publisher: old.repository, subscriber: others.repository, replaces: false } }
  # In case an earlier failover left the group limited and an operator switched back manually.
  - automatic.rearm: {}
