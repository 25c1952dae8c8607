# A standby needs a raised limit, such as max_connections, before the primary, and can use a lowered one only afterwards.
# The primary is restarted in place, because a promoted standby would keep the higher value.
runbook: restart
description: Restart the servers whose settings or binaries await a restart, one at a time
# A halted run would suspend the repairs and automatic failover.
on_failure: rollback
prechecks:
  - include: check_primary
  - include: check_reconnection
steps:
  - { include: restart_standbys, with: { title: Restart the standbys } }
  - include: prepare_standbys
  - { name: Restart the primary, on: old.database, timeout: 10m, pg.restart: { role: primary } }
  - { include: restart_standbys, with: { title: Restart the standbys for limits that the primary has lowered } }
