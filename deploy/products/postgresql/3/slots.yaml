runbook: slots
description: Copy the permanent replication slots to all standbys
steps:
  - { include: sync_slots, with: { standbys: others.database } }
  # A standby that was restarted must be recorded again.
  - include: restore_synchronous
