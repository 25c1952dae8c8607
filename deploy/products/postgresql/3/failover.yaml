# The standbys stop replicating and report their final positions. If they do not prove that one of them has every
# acknowledged commit, the old primary's own WAL does. With accepted data loss, the run takes what it can get quickly, and
# continues without a proof.
runbook: failover
description: Replace a failed primary; without --accept-data-loss, only if no commit is lost
kind: forced
let:
  needs_proof: ${!accepted_data_loss}
  needs_old_primary: ${proof == null}
  target_is_behind: ${proof != null && proof.member != new.name}
  target_is_replaying: ${proof != null && proof.member == new.name && has(proof.is_replaying)}
  target_is_down: ${target != null && !has(target.replica.incarnation)}
  most_advanced: { host: "${group.members[proof.member].database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
blocks:
  read_old_primary:
    params: [timeout]
    steps:
      - { name: Stop the old primary, when: needs_old_primary, on: old.database, timeout: 10s, replica.stop: { checkpoint: false } }
      - { name: Start the old primary as a standby, when: needs_old_primary, on: old.database, timeout: "${timeout}", pg.start: { role: standby } }
      - name: Read the final position of the old primary
        when: needs_old_primary
        on: old.database
        timeout: "${timeout}"
        replica.stop_replication: {}
        register: proof
  fetch_wal:
    steps:
      - { name: Fetch missing WAL from the most advanced server, when: target_is_behind, on: new.database, timeout: 5m, replica.catch_up: { upstream: "${most_advanced}" } }
      - { name: Wait until the new primary has replayed its WAL, when: target_is_replaying, on: new.database, timeout: 1h, replica.catch_up: {} }
  # The last server that is left may be one that Baton has stopped.
  start_target:
    steps:
      - { name: Read the state of the new primary, on: new.database, on_failure: continue, timeout: 5s, replica.status: {}, register: target }
      - { name: Start the new primary as a standby, when: target_is_down, on: new.database, on_failure: rollback, timeout: 1h, pg.start: { role: standby } }
steps:
  - { include: start_target, when: accepted_data_loss }
  - name: Stop replication on the standbys
    on: [new.database, others.database]
    unreachable: skip
    on_failure: continue
    timeout: 30s
    replica.stop_replication: {}
    register: proof
    undo: { replica.resume_replication: {} }
  - { include: read_old_primary, with: { timeout: 1h }, when: needs_proof }
  # The old primary may still be running, and cannot commit while its standbys are stopped.
  - { include: fetch_wal, when: needs_proof, on_failure: rollback }
  - { include: read_old_primary, with: { timeout: 30s }, when: accepted_data_loss, unreachable: skip, on_failure: continue }
  - { include: fetch_wal, when: accepted_data_loss, on_failure: continue }
  - role.transfer: {}
  - { name: Start the new primary if it stopped during the wait for fencing, when: accepted_data_loss, on: new.database, on_failure: continue, pg.start: { role: standby } }
  # The first commit needs a synchronous standby, so the standbys follow during the promotion.
  - together:
      - { name: Promote the new primary, when: needs_proof, on: new.database, replica.promote: {} }
      - { name: "Promote the new primary, allowing data loss", when: accepted_data_loss, on: new.database, replica.force_promote: {} }
      - { name: Point the other standbys to the new primary, on: others.database, unreachable: skip, on_failure: continue, timeout: 10s, pg.follow: {} }
  - include: finish_failover
  # Without a proof from synchronous standbys, the new primary starts without any.
  - { include: restore_synchronous_after_move, with: { servers: [new.database, others.database] } }
  - include: archive_wal
