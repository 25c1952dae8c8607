product: postgresql
version: 1
description: PostgreSQL with streaming replication
settings:
  version: { type: integer, required: true, description: the major version of PostgreSQL }
  cluster: { default: main, description: the cluster name that pg_lsclusters lists }
  port: { type: integer, default: 5432, description: the port of every server }
  replicator: { default: repl, description: the REPLICATION role that standbys log in with }
  server: { type: any, default: "${vars.version}/${vars.cluster}", description: "without Debian's tools: { data: DIRECTORY, service: NAME }" }
  process_match: { default: "postgresql/${vars.version}/${vars.cluster}", description: text in the postmaster's arguments that identifies this server }
  program: { default: postgres, description: "the postmaster's program; edb-postgres for EDB" }
  bin_dir: { default: "/usr/lib/postgresql/${vars.version}/bin", description: the directory that contains pg_isready }
  patch: { type: list, default: [/usr/bin/apt-get, install, -y, --only-upgrade, "postgresql-${vars.version}"], description: the command that installs a minor version }
  self_healing: { type: boolean, default: false, description: "manage synchronous replication, and repair the group if automatic.mode is on" }
  permanent_slots: { type: list, default: [], description: "with self_healing, the replication slots that survive a move" }
  disposable_tables: { since: 5, type: list, default: [], description: "the unlogged tables that a planned move may empty, as DATABASE.SCHEMA.TABLE; a final * matches any text" }
  disposable_slots: { since: 5, type: list, default: [], description: "the logical replication slots that a planned move may leave behind" }
  replicate_from: { on: database, type: upstream, default: "", description: "with self_healing, the host that this cascading standby replicates from" }
  local_server: { on: database, type: any, default: "${vars.server}", description: "this host's server, if it differs from the others" }
defaults:
  pg.*: { server: "${host.vars.local_server}" }
  pg.follow:
    name: "${host.name}"
    upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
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
  replication: { on: database, action: { pg.state: {} }, primary: "${is_primary}" }
lease: { lasts: 5s, stop_within: 2s }
automatic: { mode: observe, any: [writes, answers], for: 100ms, runbook: failover }
runbooks:
  switchover: switchover.yaml
  switch-site: switch-site.yaml
  failover: failover.yaml
  force: force.yaml
  rejoin: rejoin.yaml
  return: return.yaml
  start: start.yaml
  synchronous: synchronous.yaml
  patch: patch.yaml
let:
  replication_password: ${secret('replication')}
  cascade_address: ${group.members.map(name, group.members[name].database).filter(server, server.name == host.vars.replicate_from)[0].address}
  current_upstream: { host: "${old.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
  is_primary: role == 'primary'
  member_is_not_primary: ${input.member.name != group.primary}
  # The group stores two facts. "synchronous" is the desired setting. "waited" is the proof for a failover, and every
  # promotion invalidates it.
  wants_synchronous: "${has(facts.synchronous) && size(facts.synchronous.standbys) > 0}"
  # Delayed and cascading standbys are excluded from synchronous replication.
  direct_standbys: >-
    ${group.others.map(member, member.database.name).filter(name,
    !(name in servers && servers[name] != null && has(servers[name].delay_ms) && (servers[name].delay_ms > 0
    || servers[name].streaming && !servers[old.database.name].standbys.exists(direct, direct.name == servers[name].name))))}
  planned_stop: {}
  start_as_primary: { pg.start: { role: primary } }
blocks:
  check_target:
    optional: { hint: '. If the standby is not replicating, run "baton run ${group.name} rejoin -i member=${new.name}"' }
    steps:
      - name: Check that the new primary is streaming with low lag
        on: new.database
        pg.ready: {}
        refuse: Check "baton status ${group.name}"${hint}
      - include: check_unreplicated
  check_unreplicated: { steps: [] }
  carry_tls: { steps: [] }
  inherit_tls: { steps: [] }
  # Every promotion with a proof uses this block, so that none can omit "keep".
  promote:
    params: [proof]
    steps:
      - role.transfer: {}
      - { name: Promote the new primary, on: new.database, pg.promote: { proof: "${proof}" }, keep: waited }
      - hook: after_promote
  repoint_servers:
    steps:
      - { name: Point the other servers to the new primary, on: [old.database, others.database], unreachable: skip, pg.follow: {} }
  repoint_standbys:
    steps:
      - { name: Point the other standbys to the new primary, on: others.database, unreachable: skip, on_failure: continue, pg.follow: {} }
  switch_over:
    steps:
      - include: carry_tls
      - hook: before_stop
      - { name: Stop the old primary after it has sent all WAL, on: old.database, timeout: 2m, pg.stop: "${planned_stop}", register: stopped, undo: "${start_as_primary}" }
      - { name: Check that the new primary has received all WAL, on: new.database, timeout: 10s, pg.ready: { proof: "${stopped}" } }
      - { include: promote, with: { proof: "${stopped}" } }
      - include: repoint_servers
  archive_wal: { steps: [] }
  read_servers:
    steps:
      - { name: Read the replication settings of all servers, on: database, unreachable: skip, on_failure: continue, timeout: 10s, pg.state: {}, register: servers }
  # Do this before a step that ends synchronous replication. If the primary were lost right after that step, a failover
  # would otherwise rely on an outdated proof.
  invalidate_proof:
    steps:
      - { name: Invalidate the proof of synchronous replication, on: old.database, pg.state: {}, keep: waited }
  # A promotion turns synchronous replication off. It stays off while a standby is down.
  restore_synchronous:
    optional: { primary: old.database, standbys: "${direct_standbys}", retry: null }
    steps:
      - { include: read_servers, when: wants_synchronous }
      - name: Re-enable synchronous replication
        when: wants_synchronous
        on: "${primary}"
        retry: "${retry}"
        pg.synchronous: { standbys: "${standbys}" }
        keep: waited
  restore_synchronous_after_rejoin:
    steps:
      - include: restore_synchronous
  restore_synchronous_after_move:
    steps:
      - include: restore_synchronous
        with:
          primary: new.database
          standbys: >-
            ${group.members.map(name, group.members[name].database.name).filter(name, name != new.database.name
            && !(name in servers && servers[name] != null && has(servers[name].delay_ms) && servers[name].delay_ms > 0))}
cases:
  - when: feature_level >= 8
    blocks:
      archive_wal:
        steps:
          - { name: Archive the WAL that the old primary did not archive, on: new.database, on_failure: continue, timeout: 30s, pg.archive: {} }
  - when: feature_level >= 10
    let:
      planned_stop:
        exempt:
          disposable_tables: "${vars.disposable_tables}"
          disposable_slots: "${vars.disposable_slots}"
          permanent_slots: "${vars.self_healing ? vars.permanent_slots : []}"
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
              upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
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
  - when: vars.self_healing
    replication: { on: database }
    defaults:
      replica.*: { server: "${host.vars.local_server}" }
      pg.follow:
        upstream: { host: "${upstream_address}" }
        limit_rebuilds: true
    samples:
      replication: { every: 1s, action: { pg.state: null, replica.status: {} } }
    automatic:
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
        rejoin: { priority: 20, for: 3s, rate_limit: 10/1h, when: "member.detached && member.responding && group.primary_is_up && !member.possibly_diverged" }
        # A member that may have the only copy of some commits keeps its data until an operator decides.
        repoint:
          priority: 20
          for: 3s
          runbook: rejoin
          inputs: { at_worst: follow }
          when: member.detached && member.responding && group.primary_is_up && member.possibly_diverged
    runbooks:
      failover: healing-failover.yaml
      force: healing-force.yaml
      start: healing-start.yaml
      synchronous: healing-synchronous.yaml
      adjust-synchronous: adjust-synchronous.yaml
      detach: detach.yaml
      rearm: rearm.yaml
      return: null
    let:
      upstream_address: "${host.vars.replicate_from != '' ? cascade_address : new.database.address}"
      # Whether enough synchronous standbys already replicate from the target to confirm its first commit.
      target_has_quorum: >-
        ${source != null && target != null && has(source.replica.quorum) && has(target.replica.downstreams)
        && size(target.replica.downstreams.filter(name, name in source.replica.quorum.standbys)) >= source.replica.quorum.required_acks}
      current_upstream:
        host: "${host.vars.replicate_from != '' ? cascade_address : old.database.address}"
    blocks:
      switch_over:
        steps:
          - include: carry_tls
          # These standbys then need not reconnect during the outage, when the first commit waits for one of them.
          - name: Point the other standbys to the new primary in advance
            when: new.database.vars.replicate_from == ''
            on: others.database
            unreachable: skip
            on_failure: continue
            timeout: 10s
            pg.follow: {}
            undo: { pg.follow: { upstream: "${current_upstream}" } }
          - timeout: 10s
            when: size(group.others) > 1
            together:
              - { name: Read the synchronous standbys of the old primary, on: old.database, on_failure: continue, replica.status: {}, register: source }
              - { name: Read the standbys of the new primary, on: new.database, replica.status: {}, register: target }
          - hook: before_stop
          - { include: move_primary, with: { needs_standbys: "${!target_has_quorum}" } }
          - hook: after_promote
          # Starting the old primary takes longer than the promotion, and clients need not wait for it.
          - { include: repoint_servers, when: target_has_quorum, on_failure: continue }
      finish_failover:
        steps:
          - hook: after_promote
      move_primary:
        optional: { needs_standbys: true }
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
      # "others" excludes a member that was detached when the run was planned.
      restore_synchronous_after_rejoin:
        steps:
          - { name: Read the state of the rejoined server, on: input.member.database, timeout: 5s, replica.status: {} }
          - include: restore_synchronous
      restore_synchronous_after_move:
        steps:
          - { name: Read the state of the servers, on: [new.database, old.database, others.database], unreachable: skip, on_failure: continue, timeout: 5s, replica.status: {} }
          - { name: Update the synchronous standbys, on: new.database, unreachable: skip, on_failure: continue, timeout: 30s, replica.set_synchronous: {} }
  - when: vars.self_healing && size(vars.permanent_slots) > 0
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
      switch_over:
        steps:
          - include: carry_tls
          - hook: before_stop
          # A switchover to a standby that lacks a copy is refused before it starts. A stale copy only repeats changes.
          - { include: sync_slots, with: { standbys: new.database, on_failure: continue } }
          - include: move_primary
          - hook: after_promote
          # The old primary's own slots become copies, and every standby switches to its slot on the new primary.
          - { include: sync_slots, with: { primary: new.database, standbys: [old.database, others.database], unreachable: skip, on_failure: continue } }
      # The "slots" repair would wait for the old primary to rejoin, which can take hours.
      finish_failover:
        steps:
          - hook: after_promote
          - { include: sync_slots, with: { primary: new.database, standbys: others.database, unreachable: skip, on_failure: continue } }
changelog:
  1:
    summary: Unlike the runbooks of earlier releases, a failover does not rely on synchronous replication from before a promotion.
    earlier_versions_unsafe: true
    after_upgrade: if you use synchronous replication, run "baton run GROUP synchronous"
