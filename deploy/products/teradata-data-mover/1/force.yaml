# For when the active side is lost while the other is detached, which failover refuses: after a switchover, a failover or an
# aborted rejoin. That side's repository lacks everything since it was detached. switchback or rejoin saves the lost one.
runbook: force
description: Start Data Mover on a detached side after the active one is lost, losing all later changes
kind: forced
let:
  lost: { member: old, title: active }
  detached: { member: new, title: detached }
prechecks:
  # An interrupted rejoin or switchback leaves either no tables, or tables that a subscription has yet to fill.
  - name: Check that the detached repository has a complete copy
    on: new.repository
    sql.query:
      connection: repository
      sql: select count(*) as tables, ${copy_is_incomplete} as is_incomplete from (${all_tables}) own
      expect: rows[0].tables > 0 && !rows[0].is_incomplete
    refuse: >-
      Start the repository on ${new.repository.name} if it is down. If its copy is incomplete, bring ${old.name} back, or drop its
      subscription and restore the dump that rejoin or switchback left in vars.copies
steps:
  - { include: stop_data_mover, with: { side: "${lost}" }, unreachable: skip, timeout: 1m, retry: "${stop_retry}" }
  - together:
      - { include: stop, with: { service: "${sync}", side: "${lost}", undo: null }, unreachable: skip, timeout: 1m, retry: "${stop_retry}" }
      - { include: disable_subscription, on: new.repository }
  - { include: advance_sequences, with: { side: "${detached}" } }
  - { include: skip_unknown_keys, with: { side: "${detached}" } }
  - { include: record_standby, with: { side: "${lost}" }, unreachable: skip }
  - role.rejoined: { member: "${new.name}" }
  - role.transfer: { because: "${new.name} was forced to serve without its latest changes" }
  - { include: record_active, with: { side: "${detached}" } }
  - { include: start_data_mover, with: { side: "${detached}" } }
  - { include: start, with: { service: "${sync}", side: "${detached}", ready: null }, when: new.name == vars.home }
  - { include: ensure_data_mover_running, with: { side: "${detached}" } }
