# No write is lost. If a step fails before the role transfer, the old primary accepts writes again.
runbook: switchover
description: Move the primary role and the scheduled events to a replica without data loss
on_failure: rollback
let:
  follow_new: { source: "${new.db.address}", options: "${options}" }
prechecks:
  - name: Check that the replica is replicating
    on: new.db
    mysql.state: { expect: is_replicating }
    refuse: Check the replication status on ${new.name}, or run "baton run ${group.name} rejoin -i member=${new.name}"
  - include: check_unreplicated
steps:
  - { include: save_options, on: new.db }
  - { name: Read the primary's settings, on: old.db, mysql.state: {}, register: old_state }
  - { name: Save which scheduled events are enabled, on: [old.db, new.db], mysql.save_events: { source: "${old.db.address}" } }
  - { name: Disable the scheduled events, on: old.db, timeout: 30s, mysql.disable_events: {}, undo: { mysql.restore_events: {} } }
  - { name: Make the old primary read-only, on: old.db, mysql.stop: "${planned_stop}", undo: { mysql.start: {} } }
  - { name: Wait until the replica has every transaction, on: new.db, mysql.wait_for_source: { source: "${old.db.address}" } }
  - role.transfer: {}
  # The first commit needs a semi-synchronous replica, so the replicas follow during the promotion.
  - together:
      - { name: Promote the replica, on: new.db, mysql.promote: { semi_sync: "${old_state.semi_sync.source}" } }
      - { name: Make the old primary a replica, on: old.db, unreachable: skip, on_failure: continue, timeout: 8s, mysql.follow: "${follow_new}" }
      - { include: repoint_others, timeout: 8s }
  - hook: after_promote
  - { name: Enable the scheduled events on the new primary, on: new.db, mysql.restore_events: {} }
  - include: disconnect_old_clients
  - include: repoint_others
  - { name: Make sure that the old primary replicates, on: old.db, mysql.follow: "${follow_new}" }
