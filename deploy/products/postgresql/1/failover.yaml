# The primary has failed. A standby is promoted only with proof that it has every acknowledged commit: either the old
# server has sent all its WAL, or replication was synchronous. Otherwise the run is rolled back before the role moves.
runbook: failover
description: Replace a failed primary without data loss
kind: forced
let:
  # Groups from an earlier version store the proof in facts.synchronous.
  sync_proof: "${has(facts.waited) ? facts.waited : facts.synchronous}"
  # The proof is invalid if it has a role, because a promotion has replaced it. It is also invalid if it names the
  # current primary as a standby, or another host as the primary, because the role has moved.
  was_synchronous: >-
    ${has(facts.synchronous) && [sync_proof].exists(one, one != null && !has(one.role) && size(one.standbys) > 0
    && !(old.database.name in one.standbys) && (!has(one.host) || one.host == old.database.name))}
  other_proof: "${rest != null ? rest : stopped != null && stopped.role == 'stopped' ? stopped : was_synchronous ? sync_proof : null}"
blocks:
  start_old_as_standby:
    params: [title]
    steps:
      - name: "${title}"
        on: old.database
        unreachable: skip
        on_failure: continue
        pg.start: { role: standby }
        register: rest
        # A promotion in an undo leaves synchronous replication on.
        undo:
          - pg.start: { role: standby }
          - pg.promote: { proof: "${rest != null ? rest : stopped}" }
steps:
  - name: Stop the old primary, if its host is reachable
    on: old.database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.stop: { checkpoint: false, read_log: true }
    register: stopped
    undo: "${start_as_primary}"
  # This fails if the standby was disconnected when the old server stopped. One of the next two steps then sends the rest.
  - name: Check that the new primary has all WAL of the old server
    when: stopped != null && stopped.role in ['stopped', 'dead'] && stopped.wal != null
    on: new.database
    on_failure: continue
    timeout: 30s
    pg.ready: { proof: "${stopped}" }
    register: complete
  # A server that could not be stopped, as on a frozen disk, would not start either.
  - include: start_old_as_standby
    with: { title: Try to start the old server as a standby (replication was synchronous) }
    when: complete == null && was_synchronous && stopped != null
    timeout: 30s
  # WAL replay takes minutes on a large server. There is no other proof, so the timeout is long.
  - include: start_old_as_standby
    with: { title: "Start the old server as a standby, so that it sends the rest of its WAL" }
    when: complete == null && !was_synchronous
    timeout: 1h
  - name: Check that the new primary has every acknowledged commit
    when: complete == null
    on: new.database
    on_failure: rollback
    timeout: 30s
    pg.ready: { proof: "${other_proof}" }
  - { include: promote, with: { proof: "${complete != null ? stopped : other_proof}" } }
  - include: repoint_standbys
  - include: archive_wal
