product: postgresql
version: 3
description: PostgreSQL with streaming replication
note: |
  Synchronous standbys fence the primary, so it keeps running when Baton fails. Without them, a failover from an
  unreachable host needs you to make sure that it is off. For stricter fencing: lease: { lasts: 5s, stop_within: 2s }
settings:
  version: { type: integer, required: true, description: the major version of PostgreSQL }
  cluster: { default: main, description: the cluster name that pg_lsclusters lists }
  port: { type: integer, default: 5432, description: the port of every server }
  replicator: { default: repl, description: the REPLICATION role that standbys log in with }
  server: { type: any, default: "${vars.version}/${vars.cluster}", description: "without Debian's tools: { data: DIRECTORY, service: NAME }" }
  process_match: { default: "postgresql/${vars.version}/${vars.cluster}", description: text in the postmaster's arguments that identifies this server }
  program: { default: postgres, description: "the postmaster's program; edb-postgres for EDB" }
  bin_dir: { default: "/usr/lib/postgresql/${vars.version}/bin", description: the directory of PostgreSQL's programs }
  patch: { type: list, default: [/usr/bin/apt-get, install, -y, --only-upgrade, "postgresql-${vars.version}"], description: the command that installs a minor version }
  drain_time: { since: 5, default: 5s, description: "how long load balancers get to move readers off a standby before it is stopped" }
  restore: { type: list, default: [], description: "the command that fills a standby's data directory, instead of pg_basebackup from the primary" }
  permanent_slots: { type: list, default: [], description: "the replication slots that survive a move" }
  hold_consumers: { since: 6, type: boolean, description: "from PostgreSQL 17: logical consumers with the option failover get a commit only after the synchronous standbys; unless set, true with permanent_slots and automatic.mode on" }
  timing: { type: choice, choices: [standard, fast, distant], default: standard, description: "how soon a silent host counts as lost: fast for a reliable local network, distant for sites far apart" }
  disposable_tables: { since: 10, type: list, default: [], description: "the unlogged tables that a planned move may empty, as DATABASE.SCHEMA.TABLE; a final * matches any text" }
  disposable_slots: { since: 10, type: list, default: [], description: "the logical replication slots that a planned move may leave behind" }
  replicate_from: { on: database, type: upstream, default: "", description: "the host that this cascading standby replicates from" }
  local_server: { on: database, type: any, default: "${vars.server}", description: "this host's server, if it differs from the others" }
  local_restore: { on: database, type: list, default: "${vars.restore}", description: "this host's restore command, if it differs from the others" }
  self_healing: { type: boolean, default: false, description: "for group files from postgresql@1: one synchronous standby, unless replication.synchronous says otherwise" }
refuses:
  replication.fencing: "remove it: the standbys fence the primary, unless the group has a lease"
  replication.failsafe_mode: "remove it: without a lease, the primary keeps running without coordinators"
defaults:
  pg.*: { server: "${host.vars.local_server}" }
  replica.*: { server: "${host.vars.local_server}" }
  pg.follow:
    name: "${host.name}"
    upstream: { host: "${upstream_address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
    limit_rebuilds: true
components:
  # A server runs on every host, but only the primary may accept writes.
  writes:
    on: database
    exclusive: true
    every: 1s
    probe: { process: { program: "${vars.program}", arguments_contain: "${vars.process_match}" } }
    stop: { pg.stop: { checkpoint: false } }
  # Detects a hung server. Each probe is logged by the server unless pg_hba.conf allows this role, database and address.
  answers:
    on: database
    every: 2s
    timeout: 4s
    probe:
      command:
        argv: ["${vars.bin_dir}/pg_isready", -q, -t, "3", -h, "${host.address}", "--port=${vars.port}", -U, "${vars.replicator}", -d, postgres]
samples:
  replication: { on: database, every: 1s, action: { replica.status: {} }, primary: "${is_primary}" }
replication: { on: database, fencing: standbys, keep_synchronous: "${!vars.self_healing}" }
automatic:
  mode: observe
  any: [writes, answers]
  for: 100ms
  runbook: failover
  unreachable_after: 2s
  grace: 10s
  cooldown: 30s
  repairs:
    # An interrupted run can leave the primary's server running as a standby.
    start:
      priority: 60
      for: 3s
      rate_limit: 10/1h
      when: member.is_primary && member.reachable && (member.failed || member.responding && !group.primary_is_up)
    detach: { priority: 50, for: 500ms, rate_limit: none, when: "member.is_standby && !member.replicating" }
    synchronous: { priority: 40, for: 200ms, rate_limit: none, runbook: adjust-synchronous, when: "member.is_primary && synchronous.needs_update" }
    rearm: { priority: 30, for: 1s, rate_limit: none, when: "member.is_primary && group.limited && size(group.standbys) > 0" }
    # An empty data directory may be a volume that is not mounted.
    rejoin:
      priority: 20
      for: 3s
      rate_limit: 10/1h
      inputs: { in_place: "false" }
      when: member.detached && member.responding && group.primary_is_up && !member.possibly_diverged
    # A member that may have the only copy of some commits keeps its data until an operator decides. A switchover that
    # was interrupted can leave a standby that replicates from another one.
    repoint:
      priority: 20
      for: 3s
      runbook: rejoin
      inputs: { at_worst: follow }
      when: >-
        group.primary_is_up && (member.detached && member.responding && member.possibly_diverged
        || member.is_standby && member.cascading && member.host_vars.replicate_from == '')
runbooks:
  switchover: switchover.yaml
  failover: failover.yaml
  rejoin: rejoin.yaml
  start: start.yaml
  restart: restart.yaml
  rotate-password: rotate-password.yaml
  patch: patch.yaml
  synchronous: synchronous.yaml
  adjust-synchronous: adjust-synchronous.yaml
  detach: detach.yaml
  rearm: rearm.yaml
  drain: drain.yaml
  stop: stop.yaml
let:
  is_primary: role == 'primary'
  replication_password: ${secret('replication')}
  cascade_address: ${group.members.map(name, group.members[name].database).filter(server, server.name == host.vars.replicate_from)[0].address}
  upstream_address: "${host.vars.replicate_from != '' ? cascade_address : new.database.address}"
  current_upstream:
    host: "${host.vars.replicate_from != '' ? cascade_address : old.database.address}"
    port: "${vars.port}"
    user: "${vars.replicator}"
    password: "${replication_password}"
  has_other_standbys: ${size(group.others) > 1}
  member_is_not_primary: ${input.member.name != group.primary}
  install_update: { argv: "${vars.patch}", environment: { DEBIAN_FRONTEND: noninteractive }, repeatable: true }
  item_host: ${group.members[item].database.name}
  is_shut_down: ${found != null && has(found.starts_without_recovery)}
  planned_stop: {}
  start_as_primary: { pg.start: { role: primary } }
  # Whether enough synchronous standbys already replicate from the target to confirm its first commit.
  target_has_quorum: >-
    ${source != null && target != null && has(source.replica.quorum) && has(target.replica.downstreams)
    && size(target.replica.downstreams.filter(name, name in source.replica.quorum.standbys)) >= source.replica.quorum.required_acks}
  all_servers: [new.database, old.database, others.database]
  usable_servers: [old.database, others.database]
  needs_standbys: "${!target_has_quorum}"
blocks:
  check_target:
    optional: { hint: '. If the standby is not replicating, run "baton run ${group.name} rejoin -i member=${new.name}"' }
    steps:
      - name: Check that the new primary is streaming with low lag
        on: new.database
        pg.ready: {}
        refuse: Check "baton status ${group.name}"${hint}
      - name: Check that the other servers can log in to the new primary
        on: [old.database, others.database]
        unreachable: skip
        pg.check_login:
          upstream: { host: "${upstream_address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
        refuse: Correct pg_hba.conf or the certificate of ${new.database.name}, or the host's secret
        guard: login
      - include: check_databases
      - include: check_unreplicated
  check_databases:
    steps:
      # It becomes a standby, and a rollback needs it too.
      - name: Check that the old primary can start again
        on: old.database
        pg.check_restart: { role: primary }
        refuse: Correct the configuration of ${old.database.name}
        guard: configuration
      - { name: Check every database on the new primary, on: new.database, pg.check_databases: {}, register: databases }
      # A problem that both servers have is no reason to keep the role where it is. An operator can skip this step,
      # for example to move to a newer operating system and reindex there.
      - name: Check that the new primary can run every database that the old one can
        when: databases != null && size(databases.problems) > 0
        on: old.database
        on_failure: halt
        pg.check_databases: { target_problems: "${databases.problems}" }
  # Readiness checks repeat this login, and alert if it fails. It refuses nothing, because a restart may be the remedy.
  check_reconnection:
    steps:
      - name: Check that the standbys could connect again
        on: others.database
        unreachable: skip
        on_failure: continue
        pg.check_login: { upstream: "${current_upstream}" }
  # No restart is pending on them any more, so this only shortens their wal_retrieve_retry_interval.
  prepare_standbys:
    steps:
      - { name: Prepare the standbys to reconnect at once, on: others.database, unreachable: skip, parallel: 1, pg.restart: { role: standby } }
  check_primary:
    steps:
      - name: Check that the primary is running
        on: old.database
        pg.state: { expect: role == 'primary' }
        refuse: Run "baton run ${group.name} start"
  update_standbys:
    steps:
      - { include: update_member, per_standby: true, with: { member: "${item}", server: "host:${item_host}", primary: old.database } }
  update_old_primary:
    steps:
      - { include: update_member, with: { member: "${old.name}", server: old.database, primary: new.database } }
  restart_standbys:
    params: [title]
    steps:
      - { name: "Check whether ${item} needs a restart", per_standby: true, on: "host:${item_host}", unreachable: skip, pg.check_restart: { role: standby }, register: pending }
      - { include: restart_standby, per_standby: true, when: "pending != null && pending.needed_on == item_host" }
      - include: restore_synchronous
  repoint_servers:
    steps:
      - { name: Point the other servers to the new primary, on: [old.database, others.database], unreachable: skip, pg.follow: {} }
  switch_over:
    steps:
      - include: carry_tls
      - include: repoint_in_advance
      - hook: before_stop
      - include: copy_slots_to_target
      - include: move_primary
      - hook: after_promote
      - include: finish_switchover
  repoint_in_advance:
    steps:
      - { name: Read the standbys of the old primary, when: has_other_standbys, on: old.database, on_failure: continue, timeout: 10s, replica.status: {}, register: source }
      # These standbys then need not reconnect during the outage, when the first commit waits for one of them. A target
      # that replicates from one of them would lose its source.
      - name: Point the other standbys to the new primary in advance
        when: source != null && has(source.replica.downstreams) && new.database.name in source.replica.downstreams
        on: others.database
        unreachable: skip
        on_failure: continue
        timeout: 10s
        pg.follow: {}
        undo: { pg.follow: { upstream: "${current_upstream}" } }
      - { name: Read the standbys of the new primary, when: has_other_standbys, on: new.database, timeout: 10s, replica.status: {}, register: target }
  finish_switchover:
    steps:
      # Starting the old primary takes longer than the promotion, and clients need not wait for it.
      - { include: repoint_servers, when: target_has_quorum, on_failure: continue }
  finish_failover:
    steps:
      - include: check_consumers
      - hook: after_promote
      - include: copy_slots_to_others
  move_primary:
    steps:
      - { name: Stop the old primary after it has sent all WAL, on: old.database, timeout: 2m, replica.stop: "${planned_stop}", undo: "${start_as_primary}" }
      - { name: Check that the new primary has received all WAL, on: new.database, timeout: 10s, replica.catch_up: {} }
      - role.transfer: {}
      # If the new primary is lost next, a failover can count on the old one only if it has reported before the promotion.
      - { include: restart_old_primary, when: needs_standbys, unreachable: skip, on_failure: continue }
      # The first commit needs a synchronous standby, so the standbys follow during the promotion.
      - together:
          - { name: Promote the new primary, on: new.database, replica.promote: {} }
          - { include: repoint_servers, when: needs_standbys, on_failure: continue }
  restart_old_primary:
    steps:
      - { name: Start the old primary as a standby, on: old.database, timeout: 30s, pg.start: { role: standby } }
      - { name: Read the state of the old primary, on: old.database, timeout: 5s, replica.status: {} }
  read_servers:
    steps:
      - { name: Read the state of the servers, on: [old.database, others.database], unreachable: skip, on_failure: continue, timeout: 5s, replica.status: {} }
  restore_synchronous:
    steps:
      - include: read_servers
      - { name: Update the synchronous standbys, on: old.database, timeout: 30s, replica.set_synchronous: {} }
  restore_synchronous_after_move:
    optional: { servers: [new.database, old.database, others.database] }
    steps:
      - { name: Read the state of the servers, on: "${servers}", unreachable: skip, on_failure: continue, timeout: 5s, replica.status: {} }
      - { name: Update the synchronous standbys, on: new.database, unreachable: skip, on_failure: continue, timeout: 30s, replica.set_synchronous: {} }
  archive_wal:
    steps:
      - { name: Archive the WAL that the old primary did not archive, on: new.database, on_failure: continue, timeout: 30s, pg.archive: {} }
  update_set:
    params: [title, primary, servers]
    steps:
      - { name: Read the state of the servers, on: "${servers}", unreachable: skip, on_failure: continue, timeout: 5s, replica.status: {} }
      - { name: "${title}", on: "${primary}", timeout: 30s, replica.set_synchronous: {} }
  take_out:
    params: [member, primary, servers]
    steps:
      - { name: "Take ${member} out of service", role.detached: { member: "${member}", because: maintenance, maintenance: true } }
      # No agent can tell when every load balancer has noticed.
      - { name: "Give readers time to leave ${member}", on: "${primary}", wait.pause: { lasts: "${vars.drain_time}" } }
      - { include: update_set, with: { title: "Remove ${member} from the synchronous standbys", primary: "${primary}", servers: "${servers}" } }
  put_back:
    params: [member, primary, servers]
    steps:
      - { name: "Put ${member} back into service", role.rejoined: { member: "${member}" } }
      - { include: update_set, with: { title: "Add ${member} to the synchronous standbys", primary: "${primary}", servers: "${servers}" } }
  update_member:
    params: [member, server, primary]
    steps:
      - { include: take_out, with: { member: "${member}", primary: "${primary}", servers: "${all_servers}" } }
      - { name: "Install the update on ${member}", on: "${server}", timeout: 30m, exec.run: "${install_update}" }
      - { name: "Start the new version on ${member}, unless its package has", on: "${server}", timeout: 1h, pg.restart: { role: standby } }
      - { include: put_back, with: { member: "${member}", primary: "${primary}", servers: "${all_servers}" } }
  restart_standby:
    steps:
      - { include: take_out, with: { member: "${item}", primary: old.database, servers: "${usable_servers}" } }
      - { name: "Restart ${item}", on: "host:${item_host}", timeout: 1h, pg.restart: { role: standby } }
      - { include: put_back, with: { member: "${item}", primary: old.database, servers: "${usable_servers}" } }
  # The cases fill these.
  check_unreplicated: { steps: [] }
  carry_tls: { steps: [] }
  inherit_tls: { steps: [] }
  finish_shutdown: { steps: [] }
  check_consumers: { steps: [] }
  copy_slots_to_target: { steps: [] }
  copy_slots_to_others: { steps: [] }
cases:
  - when: feature_level >= 10
    let:
      planned_stop:
        exempt:
          disposable_tables: "${vars.disposable_tables}"
          disposable_slots: "${vars.disposable_slots}"
          permanent_slots: "${vars.permanent_slots}"
    blocks:
      check_unreplicated:
        steps:
          - name: Check that the move leaves no table or slot behind
            on: old.database
            pg.check_unreplicated: "${planned_stop}"
            refuse: Nothing was stopped
          - { name: Read the TLS options of the new primary, on: new.database, pg.read_tls: {}, register: tls }
          - name: Check that the old primary can log in with those TLS options
            when: size(tls.options) > 0
            on: old.database
            pg.check_login:
              upstream: { host: "${upstream_address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
              tls: "${tls}"
      # A server that has never been a standby has no TLS options of its own.
      carry_tls:
        steps:
          - { name: Read the TLS options of replication, on: new.database, pg.read_tls: {}, register: tls }
          - { name: Give the old primary those TLS options, on: old.database, pg.inherit_tls: { source: "${tls}" } }
      inherit_tls:
        steps:
          - { name: Read the TLS options of replication, on: old.database, unreachable: skip, on_failure: continue, timeout: 5s, pg.read_tls: {}, register: tls }
          - { name: Give the server those TLS options, on: input.member.database, pg.inherit_tls: { source: "${tls}" } }
      finish_shutdown:
        steps:
          - { name: Finish a shutdown that is in progress, on: old.database, on_failure: continue, pg.finish_shutdown: {} }
  - when: vars.timing == 'fast'
    automatic: { for: 1ms, unreachable_after: 750ms }
  - when: vars.timing == 'distant'
    automatic: { unreachable_after: 3s }
  - when: size(vars.permanent_slots) > 0
    replication: { permanent_slots: "${vars.permanent_slots}" }
    defaults:
      pg.sync_slots: { permanent: "${vars.permanent_slots}" }
    automatic:
      repairs:
        # The repair can restart a standby, so the standby that it restarted before must be synchronous again.
        slots: { priority: 10, for: 2s, rate_limit: 60/1h, runbook: copy-slots, when: "member.slots_need_sync && !synchronous.needs_update" }
    runbooks:
      slots: slots.yaml
      copy-slots: copy-slots.yaml
      confirm-consumers: confirm-consumers.yaml
    let: { needs_standbys: true }
    blocks:
      # The first round makes the standbys report their catalog_xmin. The second verifies that the primary holds it.
      sync_slots:
        params: [standbys]
        optional: { primary: old.database, on_failure: halt, unreachable: null }
        steps:
          - include: sync_slots_once
            with: { primary: "${primary}", standbys: "${standbys}", unreachable: "${unreachable}", on_failure: continue, verb: Copy }
          - include: sync_slots_once
            with: { primary: "${primary}", standbys: "${standbys}", unreachable: "${unreachable}", on_failure: "${on_failure}", verb: Verify }
      sync_slots_once:
        params: [primary, standbys, unreachable, on_failure, verb]
        steps:
          - name: Read the permanent replication slots
            on: "${primary}"
            on_failure: "${on_failure}"
            timeout: 10s
            pg.sync_slots: { standbys: "${group.members.map(name, group.members[name].database.name)}" }
            register: primary_slots
          - name: ${verb} the permanent replication slots
            when: primary_slots != null
            on: "${standbys}"
            unreachable: "${unreachable}"
            on_failure: "${on_failure}"
            parallel: 1
            timeout: 5m
            pg.sync_slots: { primary: "${primary_slots}" }
      # The standbys keep their slots on the old primary until the role has moved.
      repoint_in_advance: { steps: [] }
      # A switchover to a standby that lacks a copy is refused before it starts. A stale copy only repeats changes.
      copy_slots_to_target:
        steps:
          - { include: sync_slots, with: { standbys: new.database, on_failure: continue } }
      # The old primary's own slots become copies, and every standby switches to its slot on the new primary.
      finish_switchover:
        steps:
          - { include: sync_slots, with: { primary: new.database, standbys: [old.database, others.database], unreachable: skip, on_failure: continue } }
      # The "slots" repair would wait for the old primary to rejoin, which can take hours.
      copy_slots_to_others:
        steps:
          - { include: sync_slots, with: { primary: new.database, standbys: others.database, unreachable: skip, on_failure: continue } }
      # Only a proof from the old primary's own WAL covers everything that it has sent.
      check_consumers:
        steps:
          - name: List the logical consumers that may be ahead
            when: accepted_data_loss || size(proof.fenced_by) > 0
            on: new.database
            on_failure: continue
            timeout: 10s
            pg.check_consumers: { has_synchronous_wal: "${!accepted_data_loss}", slots: "${vars.permanent_slots}" }
            keep: consumers_ahead
  # Without repairs, a lost standby would hold the consumers until an operator acts.
  - when: >-
      vars.hold_consumers == null ? is_automatic && vars.version >= 17 && size(vars.permanent_slots) > 0
      : vars.hold_consumers
    defaults:
      pg.sync_slots: { hold_consumers: true }
  - when: vars.hold_consumers == true && (vars.version < 17 || size(vars.permanent_slots) == 0)
    refuses: { vars.hold_consumers: "remove it: it needs PostgreSQL 17 or later, and permanent_slots" }
changelog:
  1:
    summary: Unlike the runbooks of earlier releases, a failover does not rely on synchronous replication from before a promotion.
    earlier_versions_unsafe: true
    after_upgrade: if you use synchronous replication, run "baton run GROUP synchronous"
  2:
    summary: >-
      Replication stays synchronous after a promotion, and no timeline is reused. "failover --accept-data-loss" replaces force,
      "switchover --to" replaces switch-site, and "start" replaces return. With automatic.mode on, Baton also repairs the group.
    earlier_versions_unsafe: true
    after_upgrade: if replication is synchronous and automatic.mode is not on, run "baton run GROUP synchronous"
  3:
    summary: >-
      The group has no lease, so the primary outlives a failure of Baton. A replaced primary can serve stale reads for 15 s,
      and a failover from an unreachable primary without synchronous standbys needs --override lease=REASON.
