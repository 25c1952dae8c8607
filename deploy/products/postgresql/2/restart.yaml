# A standby needs a raised limit, such as max_connections, before the primary, and can use a lowered one only afterwards.
# The primary is restarted in place, because a promoted standby would keep the higher value.
runbook: restart
description: Restart the servers whose settings await a restart, one at a time
# A halted run would suspend the repairs and automatic failover.
on_failure: rollback
prechecks:
  - name: Check that the primary is running
    on: old.database
    pg.state: { expect: role == 'primary' }
    refuse: Run "baton run ${group.name} start"
blocks:
  restart_standbys:
    params: [title]
    steps:
      - { name: "${title}", on: others.database, unreachable: skip, parallel: 1, timeout: 1h, pg.restart: { role: standby } }
      - include: restore_synchronous
steps:
  - { include: restart_standbys, with: { title: Restart the standbys } }
  - { name: Restart the primary, on: old.database, timeout: 10m, pg.restart: { role: primary } }
  - { include: restart_standbys, with: { title: Restart the standbys for limits that the primary has lowered } }
