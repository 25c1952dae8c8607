runbook: stop
description: Stop all servers, until the start runbook or a reboot starts them
on_failure: rollback
prechecks:
  - include: check_primary
steps:
  - { name: Stop the primary after it has sent all WAL, on: old.database, pg.shut_down: {}, undo: "${start_as_primary}" }
  - { name: Stop the standbys, on: database, unreachable: skip, on_failure: continue, pg.shut_down: {} }
