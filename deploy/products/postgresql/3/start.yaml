# The server accepts no writes before its position shows that its data does not come from an old copy. A server that was
# shut down cleanly has that position in its files. Any other starts as a standby to find it.
runbook: start
description: Start PostgreSQL on the member that has the primary role
let:
  is_down: ${found == null || !found.replica.is_primary}
  needs_recovery: ${is_down && !is_shut_down}
  has_streaming_standby: >-
    ${states != null && group.others.exists(member,
    member.database.name in states && states[member.database.name] != null && states[member.database.name].streaming)}
blocks:
  point_standbys:
    steps:
      - name: Point the standbys to the server
        on: others.database
        unreachable: skip
        on_failure: continue
        timeout: 10s
        pg.follow: { upstream: "${current_upstream}" }
steps:
  - include: finish_shutdown
  - { name: Read the server state, on: old.database, on_failure: continue, timeout: 5s, replica.status: {}, register: found }
  - { name: Start the server as a standby, when: needs_recovery, on: old.database, timeout: 1h, pg.start: { role: standby } }
  - { name: Read the final position of the server, when: needs_recovery, on: old.database, timeout: 1h, replica.stop_replication: {} }
  - { name: Start the standbys, when: is_shut_down, on: others.database, unreachable: skip, on_failure: continue, timeout: 30s, pg.start: { role: standby } }
  - { name: Read the positions of the standbys, when: is_down, on: others.database, unreachable: skip, on_failure: continue, timeout: 5s, replica.status: {} }
  - together:
      - { name: Promote the server, when: is_down, on: old.database, timeout: 10m, replica.promote: {} }
      - { include: point_standbys, when: needs_recovery }
  # They cannot connect before the server has started.
  - { include: point_standbys, when: is_shut_down }
  - hook: after_promote
  # After a partition, a standby stays on its old connection until TCP's backoff ends. It must not count as lost, because
  # nothing may be there to turn synchronous replication on again.
  - { name: Read the replication connections, when: is_shut_down, on: [old.database, others.database], unreachable: skip, on_failure: continue, timeout: 5s, pg.state: {}, register: states }
  - name: Wait for a standby to reconnect
    when: is_shut_down && has_streaming_standby
    on: old.database
    on_failure: continue
    retry: { attempts: 30, delay: 1s }
    pg.state: { expect: size(standbys) > 0 }
  - { include: restore_synchronous, when: is_shut_down, on_failure: continue }
