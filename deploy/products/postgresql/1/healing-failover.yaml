# The standbys stop replicating and report their final positions. If they do not prove that one of them has every
# acknowledged commit, the old primary's own WAL does.
runbook: failover
description: Replace a failed primary without data loss
kind: forced
let:
  needs_old_primary: ${proof == null}
steps:
  - name: Stop replication on the standbys
    on: [new.database, others.database]
    unreachable: skip
    on_failure: continue
    timeout: 30s
    replica.stop_replication: {}
    register: proof
    undo: { replica.resume_replication: {} }
  - { name: Stop the old primary, when: needs_old_primary, on: old.database, timeout: 10s, replica.stop: { checkpoint: false } }
  - { name: Start the old primary as a standby, when: needs_old_primary, on: old.database, timeout: 1h, pg.start: { role: standby } }
  - { name: Read the final position of the old primary, when: needs_old_primary, on: old.database, timeout: 1h, replica.stop_replication: {}, register: proof }
  - name: Fetch missing WAL from the most advanced server
    when: proof != null && proof.member != new.name
    on: new.database
    timeout: 5m
    # The old primary may still be running, and cannot commit while its standbys are stopped.
    on_failure: rollback
    replica.catch_up:
      upstream: { host: "${group.members[proof.member].database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${replication_password}" }
  - role.transfer: {}
  # The first commit needs a synchronous standby, so the standbys follow during the promotion.
  - together:
      - { name: Promote the new primary, on: new.database, replica.promote: {} }
      - { name: Point the other standbys to the new primary, on: others.database, unreachable: skip, on_failure: continue, timeout: 10s, pg.follow: {} }
  - include: finish_failover
  - include: archive_wal
