# The server starts as a standby, so that it accepts no writes if its data comes from an old copy.
runbook: start
description: Start PostgreSQL on the member that has the primary role
let:
  is_down: ${found == null || !found.replica.is_primary}
steps:
  - { name: Read the server state, on: old.database, on_failure: continue, timeout: 5s, replica.status: {}, register: found }
  - { name: Start the server as a standby, when: is_down, on: old.database, timeout: 1h, pg.start: { role: standby } }
  - { name: Read the final position of the server, when: is_down, on: old.database, timeout: 1h, replica.stop_replication: {} }
  - { name: Read the positions of the standbys, when: is_down, on: others.database, unreachable: skip, on_failure: continue, timeout: 5s, replica.status: {} }
  - together:
      - { name: Promote the server, when: is_down, on: old.database, replica.promote: {} }
      - name: Point the standbys to the server
        when: is_down
        on: others.database
        unreachable: skip
        on_failure: continue
        timeout: 10s
        pg.follow: { upstream: "${current_upstream}" }
  - hook: after_promote
