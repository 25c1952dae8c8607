# What the products for MariaDB and MySQL share. Each of them defines the "server" and a few words under "let", and has its
# own rejoin runbook. docs/products/mariadb.md says how the servers are set up.
role_aliases: { database: db }
defaults:
  mysql.*: { server: "${server}" }
let:
  all_addresses: ${group.members.map(member, group.members[member].db.address)}
  # The primary may be gone, or have lost its settings in a restart.
  sampled_semi_sync: "${has(group.primary_settings) ? group.primary_settings.semi_sync : null}"
  is_pair: ${size(group.members) == 2}
  planned_stop: { mode: wait }
components:
  # All servers run. Only the primary accepts writes.
  writes:
    on: db
    exclusive: true
    # A command, so that another host can run it while this host's agent is down.
    probe:
      command:
        argv: ["${client_program}", -h, "${host.address}", "--port=${vars.port}", -u, baton, -Ne, SELECT @@read_only]
        environment: "${password_environment}"
        # Read-only, or down. Any other error, such as a refused password, proves nothing.
        stopped: output.matches('^(1|ON|NO_LOCK)') || stderr.matches('connect to .*[(]11[15][)]')
    stop: { mysql.stop: {} }
  commits: { on: db, probe: { mysql: { server: "${server}", check: commits } } }
  # A replica stores enabled and disabled events alike, so a failover enables only those in the primary's last sample.
  events: { on: db, probe: { mysql: { server: "${server}", check: events } } }
  event-scheduler: { on: db, probe: { mysql: { server: "${server}", check: event_scheduler, servers: "${all_addresses}" } } }
samples:
  replication: { on: db, every: 5s, action: { mysql.state: { tables: true } }, max_lag: 10s }
runbooks:
  switchover: mysql-family-switchover.yaml
  failover: mysql-family-failover.yaml
  rejoin: rejoin.yaml
  start: mysql-family-start.yaml
blocks:
  check_unreplicated: { steps: [] }
  enable_sampled_events: { steps: [] }
  # A promotion and a rejoin erase the replica's configuration, and an old primary has none. So it is kept as a fact.
  save_options:
    steps:
      - name: Save the replica's TLS and connection options
        mysql.read_options: { earlier: "${has(facts.replica_options) ? facts.replica_options : null}" }
        register: options
        keep: replica_options
  # A short first attempt runs during the promotion, where it delays the routes, and a second one at the end.
  repoint_others:
    steps:
      - name: Point the other replicas at the new primary
        on: others.db
        unreachable: skip
        on_failure: continue
        mysql.follow: { source: "${new.db.address}" }
  # Clients may have reconnected before their route has moved.
  disconnect_old_clients:
    steps:
      - { name: End the sessions on the old primary, on: old.db, unreachable: skip, on_failure: continue, mysql.end_sessions: {} }
  choose_rejoin:
    steps:
      - { include: save_options }
      - { name: Make the member read-only, mysql.stop: {} }
      - { name: Disable the scheduled events, mysql.disable_events: {} }
      - { name: Choose whether the member needs a new copy, mysql.choose_rejoin: { source: "${old.db.address}" }, register: chosen }
  disconnect_member:
    steps:
      - { name: Read the primary's settings, on: old.db, mysql.state: {}, register: primary_state }
      - name: Disconnect the member, and let the primary commit without it
        on: input.member.db
        mysql.disconnect: { source: "${old.db.address}", semi_sync: "${primary_state.semi_sync.source}" }
  catch_up:
    steps:
      - { name: Start replication, mysql.follow: { source: "${old.db.address}", options: "${options}", without_delay: true } }
      - { name: Wait until the member has caught up, timeout: 1h, mysql.wait_for_source: { source: "${old.db.address}" } }
  finish_rejoin:
    steps:
      - { name: Restore any replication delay, on: input.member.db, mysql.follow: { source: "${old.db.address}", options: "${options}" } }
      - role.rejoined: { member: "${input.member}" }
      - automatic.rearm: {}
cases:
  - when: feature_level >= 10
    defaults:
      # Every manual failover accepts data loss, so that alone gives up no commit that another server can supply.
      mysql.catch_up: { keep_reachable: "${!input.give_up}" }
    let:
      planned_stop: { disposable_tables: "${vars.disposable_tables}" }
    blocks:
      check_unreplicated:
        steps:
          - name: Check that no MEMORY table has rows
            on: old.db
            mysql.check_unreplicated: { disposable_tables: "${vars.disposable_tables}" }
            refuse: Nothing was stopped
      enable_sampled_events:
        steps:
          - name: Enable the scheduled events on the new primary
            on: new.db
            when: has(group.primary_settings) && has(group.primary_settings.events)
            on_failure: continue
            mysql.restore_events:
              sampled: "${has(group.primary_settings) && has(group.primary_settings.events) ? group.primary_settings.events : null}"
