# Planned switchover. No data is lost, and clients wait for less than a second.
runbook: switchover
description: Switch over to a standby without data loss
on_failure: rollback
prechecks:
  - include: check_target
steps:
  - include: switch_over
  - include: restore_synchronous_after_move
  - include: archive_wal
