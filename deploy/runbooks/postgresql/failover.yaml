# The primary has failed. A standby is promoted only with proof that it has every acknowledged commit: either the old
# server has sent all its WAL, or replication was synchronous. Otherwise the run is rolled back before the role moves.
runbook: failover
description: Replace a failed primary without data loss
kind: forced
# Four steps check whether replication has been synchronous since the last promotion. The proof is facts.waited, or
# facts.synchronous in groups from an earlier version. It is invalid if it has a role, because a promotion has replaced
# it. It is also invalid if it names the current primary as a standby, or another host as the primary, because the role
# has moved.
steps:
  - name: Stop the old primary, if its host is reachable
    on: old.database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.stop: { server: "${vars.server}", checkpoint: false, read_log: true }
    register: stopped
    undo: { pg.start: { server: "${vars.server}", role: primary } }
  # This fails if the standby was disconnected when the old server stopped or crashed. One of the next two steps then sends the rest.
  - name: Check that the new primary has all WAL of the old server
    when: stopped != null && stopped.role in ['stopped', 'dead'] && stopped.wal != null
    on: new.database
    on_failure: continue
    timeout: 30s
    pg.ready: { server: "${vars.server}", proof: "${stopped}" }
    register: complete
  # A promotion in an undo leaves synchronous replication on.
  - name: Try to start the old server as a standby (replication was synchronous)
    when: >-
      complete == null
      && has(facts.synchronous) && [has(facts.waited) ? facts.waited : facts.synchronous].exists(one,
      one != null && !has(one.role) && size(one.standbys) > 0 && !(old.database.name in one.standbys)
      && (!has(one.host) || one.host == old.database.name))
    on: old.database
    unreachable: skip
    on_failure: continue
    timeout: 30s
    pg.start: { server: "${vars.server}", role: standby }
    register: rest
    undo:
      - pg.start: { server: "${vars.server}", role: standby }
      - pg.promote: { server: "${vars.server}", proof: "${rest != null ? rest : stopped}" }
  # WAL replay comes first and takes minutes on a large server. There is no other proof, so the timeout is long.
  - name: Start the old server as a standby, so that it sends the rest of its WAL
    when: >-
      complete == null
      && !(has(facts.synchronous) && [has(facts.waited) ? facts.waited : facts.synchronous].exists(one,
      one != null && !has(one.role) && size(one.standbys) > 0 && !(old.database.name in one.standbys)
      && (!has(one.host) || one.host == old.database.name)))
    on: old.database
    unreachable: skip
    on_failure: continue
    timeout: 1h
    pg.start: { server: "${vars.server}", role: standby }
    register: rest
    undo:
      - pg.start: { server: "${vars.server}", role: standby }
      - pg.promote: { server: "${vars.server}", proof: "${rest != null ? rest : stopped}" }
  - name: Check that the new primary has every acknowledged commit
    when: complete == null
    on: new.database
    on_failure: rollback
    timeout: 30s
    pg.ready:
      server: "${vars.server}"
      proof: >-
        ${rest != null ? rest
        : stopped != null && stopped.role == 'stopped' ? stopped
        : has(facts.synchronous) && [has(facts.waited) ? facts.waited : facts.synchronous].exists(one,
        one != null && !has(one.role) && size(one.standbys) > 0 && !(old.database.name in one.standbys)
        && (!has(one.host) || one.host == old.database.name))
        ? (has(facts.waited) ? facts.waited : facts.synchronous) : null}
  - role.transfer: {}
  - name: Promote the new primary
    on: new.database
    pg.promote:
      server: "${vars.server}"
      proof: >-
        ${complete != null ? stopped
        : rest != null ? rest
        : stopped != null && stopped.role == 'stopped' ? stopped
        : has(facts.synchronous) && [has(facts.waited) ? facts.waited : facts.synchronous].exists(one,
        one != null && !has(one.role) && size(one.standbys) > 0 && !(old.database.name in one.standbys)
        && (!has(one.host) || one.host == old.database.name))
        ? (has(facts.waited) ? facts.waited : facts.synchronous) : null}
    keep: waited
  - name: Point the other standbys to the new primary
    on: others.database
    unreachable: skip
    on_failure: continue
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
