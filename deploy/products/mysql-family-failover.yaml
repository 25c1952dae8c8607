# The commits that no reachable server has are lost. The rejoin runbook saves them.
runbook: failover
description: Promote a replica after the primary is lost, with every commit that a reachable server has
kind: forced
inputs:
  give_up: { type: boolean, default: false, description: continue without commits that another reachable server has }
defaults:
  mysql.catch_up:
    old_primary: ${old.db.address}
    inherited: "${has(group.primary_settings) ? group.primary_settings.inherited : ''}"
    servers: ${all_addresses}
    accept_data_loss: ${accepted_data_loss}
blocks:
  read_servers:
    steps:
      - name: Read each server's GTIDs
        on: [old.db, new.db, others.db]
        unreachable: skip
        on_failure: continue
        timeout: 10s
        mysql.state: {}
        register: states
prechecks:
  # A rejoin configures replication only after it has replaced all data.
  - name: Check that the replica is up and has replication configured
    on: new.db
    mysql.state:
      tables: ${accepted_data_loss}
      expect: "!has_unfinished_clone && (replica != null || has_own_data)"
    refuse: Start ${server_name} on ${new.name}. If it runs, its data may be incomplete, so restore the primary or a backup instead
    guard: replica
  - name: Check that no lock blocks the replica
    when: accepted_data_loss
    on: new.db
    mysql.state: { expect: "!applier_waits_for_lock" }
    refuse: Find the session that holds the lock with SHOW PROCESSLIST on ${new.name}, and end it with KILL
steps:
  - { include: save_options, on: new.db, on_failure: continue }
  - name: Make the old primary read-only, or kill it
    on: old.db
    unreachable: skip
    mysql.stop: { mode: kill }
    undo: { mysql.start: { semi_sync: "${sampled_semi_sync}" } }
  - include: read_servers
  - name: Apply the relay log, and fetch missing commits
    on: new.db
    on_failure: rollback
    mysql.catch_up: { states: "${states}", options: "${options}" }
    undo: { mysql.follow: { source: "${old.db.address}", options: "${options}" } }
  - role.transfer: {}
  # In MariaDB, an administrator's events also write on a read-only server.
  - { name: Disable the old primary's events, on: old.db, unreachable: skip, on_failure: continue, timeout: 10s, mysql.disable_events: {} }
  # An old primary that the coordinators cannot reach has committed until its lease expired.
  - include: read_servers
  - name: Fetch the last commits
    on: new.db
    mysql.catch_up: { states: "${states}", options: "${options}", fence: true }
  # The first commit needs a semi-synchronous replica, so the replicas follow during the promotion.
  - together:
      - { name: Promote the replica, on: new.db, mysql.promote: { semi_sync: "${sampled_semi_sync}", alone: "${is_pair}" } }
      - { include: repoint_others, timeout: 8s }
  - hook: after_promote
  - include: enable_sampled_events
  - include: disconnect_old_clients
  - include: repoint_others
