# For when no standby is proven to have every commit and you cannot wait for the old primary. Unreplicated commits are
# lost. Choose the most advanced standby: baton plan shows each WAL position.
runbook: force
description: Replace a lost primary, losing the commits that no standby has received
kind: forced
steps:
  - { name: Stop replication on the new primary, on: new.database, timeout: 5m, replica.stop_replication: {}, undo: { replica.resume_replication: {} } }
  - role.transfer: {}
  - { name: "Promote the new primary, allowing data loss", on: new.database, timeout: 6m, replica.force_promote: {} }
  - hook: after_promote
  - include: repoint_standbys
  - include: archive_wal
