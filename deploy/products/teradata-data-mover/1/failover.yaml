# The active daemon, REST service, repository, ActiveMQ, or all agents are unavailable. Baton starts this runbook
# automatically, and it has no prompts. To start it manually: baton failover GROUP --accept-data-loss --reason "…".
# Unreachable servers are skipped: their agents stop exclusive components when the lease expires, and the role moves
# only after that. Unreplicated data stays in the old repository, and switchback saves it.
runbook: failover
description: Stop Data Mover on the primary servers and start it on the secondary ones
kind: forced
let:
  primary: { member: old, title: primary }
  secondary: { member: new, title: secondary }
  wait_for_repository: { connection: repository, sql: "${ping.sql}", expect: "${ping.expect}", wait: true }
prechecks:
  # Accepting data loss overrides the readiness check of the secondary repository. In these two states it could not
  # serve at all.
  - name: Check that the secondary repository is running
    when: accepted_data_loss
    on: new.repository
    unreachable: skip
    sql.query: "${wait_for_repository}"
    timeout: 1m
    refuse: The repository on ${new.repository.name} does not respond. Start it first, or restart it if it hangs
    guard: repository
  - name: Check that no lock blocks the subscription
    when: replicates && accepted_data_loss
    on: new.repository
    unreachable: skip
    sql.query:
      sql: select unnest(pg_blocking_pids(pid)) as blocking_pid from pg_stat_subscription where subname = $1
      params: ["${subscription}"]
      expect: ${no_rows}
      wait: true
    timeout: 1m
    refuse: >-
      End the session that holds the lock on ${new.repository.name} first:
      select pg_terminate_backend(unnest(pg_blocking_pids(pid))) from pg_stat_subscription
    guard: lock
  # Do not stop the primary side if the secondary cannot start.
  - name: Check that the repository responds on the secondary server
    on: new.repository
    sql.query: "${wait_for_repository}"
    timeout: 1m
  - name: Check that Baton may disable the subscription
    when: replicates
    on: new.repository
    sql.query:
      sql: >-
        select pg_has_role(subowner, 'USAGE') as allowed from pg_subscription
        where subname = $1 and subdbid = (select oid from pg_database where datname = current_database())
      params: ["${subscription}"]
      expect: rows.all(row, row.allowed)
  # The group's replication sample decides whether the secondary repository is ready. The remaining prechecks detect
  # less, and are the only protection for a group without that sample.
  - name: Check that the subscription is enabled and its initial copy is complete
    when: replicates && !accepted_data_loss
    on: new.repository
    sql.query:
      sql: >-
        select subenabled as enabled,
        (select count(*) from pg_subscription_rel where srsubid = one.oid and srsubstate <> 'r') as copying
        from pg_subscription one where subname = $1 and subdbid = (select oid from pg_database where datname = current_database())
      params: ["${subscription}"]
      expect: size(rows) == 1 && rows[0].enabled && rows[0].copying == 0
  - name: Read the replication lag, if the primary repository responds
    when: replicates
    on: old.repository
    unreachable: skip
    on_failure: continue
    timeout: 10s
    sql.query:
      sql: >-
        select coalesce(max(pg_wal_lsn_diff(pg_current_wal_lsn(), confirmed_flush_lsn)), -1)::bigint as behind,
        coalesce(bool_or(active), false) as active from pg_replication_slots where slot_name = $1
      params: ["${slot}"]
    register: unsent
  - name: Check that the replication lag is at most behind_max
    when: unsent != null && !accepted_data_loss
    on: new.repository
    sql.query:
      connection: repository
      sql: select $1::bigint as behind
      params: ["${unsent.rows[0].behind}"]
      expect: rows[0].behind >= 0 && rows[0].behind <= ${vars.replication.behind_max}
steps:
  - { include: stop_data_mover, with: { side: "${primary}" }, unreachable: skip, timeout: 1m, retry: "${stop_retry}" }
  # Minimises data loss. If no subscriber is connected, there is nothing to wait for.
  - name: Wait for the secondary repository to apply the remaining changes
    when: unsent != null && unsent.rows[0].active
    on: old.repository
    unreachable: skip
    on_failure: continue
    timeout: 10s
    sql.query:
      sql: select pg_wal_lsn_diff(pg_current_wal_lsn(), confirmed_flush_lsn)::bigint as behind from pg_replication_slots where slot_name = $1
      params: ["${slot}"]
      expect: size(rows) == 1 && rows[0].behind <= 0
      wait: true
  # From here on, changes in the old repository must not be replicated to the new one.
  - together:
      - include: stop
        with: { service: "${sync}", side: "${primary}", title: Stop the synchronization service }
        unreachable: skip
        timeout: 1m
        retry: "${stop_retry}"
      - { include: disable_subscription, on: new.repository, with: { undo: "${enable_again}" } }
  - { include: read_sequences, with: { side: "${primary}" }, when: unsent != null }
  - { include: skip_issued_keys, with: { side: "${secondary}" } }
  - { include: advance_sequences, with: { side: "${secondary}" } }
  - { include: skip_unknown_keys, with: { side: "${secondary}" }, when: issued == null }
  - { include: record_standby, with: { side: "${primary}" }, unreachable: skip }
  # In a group with a lease, this waits until the old side has released the lease or it has expired.
  - role.transfer:
      detach_old: true
      because: "failed over from ${old.name}: ${until_switchback}"
  - { include: record_active, with: { side: "${secondary}" } }
  - { include: start_data_mover, with: { side: "${secondary}" } }
  - { include: ensure_data_mover_running, with: { side: "${secondary}" } }
