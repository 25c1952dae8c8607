# The primary has failed. A standby takes over if it is proven that no acknowledged commit is missing there: the old server has
# given all that it had, or each commit had waited for the standbys. Otherwise the run is rolled back before the role moves.
runbook: failover
description: Replace a primary that has failed, without loss
kind: forced
# Four steps ask whether commits have waited for the standbys since the last promotion. facts.waited is the proof, and in groups of
# an earlier version facts.synchronous. It proves nothing if it has a role, since a promotion has replaced it. Nor does it if it
# names the present primary as a standby, or another host as the primary, since the role has moved.
steps:
  - name: The old server stops taking writes, if its host can be reached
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
  # It replays its log first, which takes minutes on a large server. There is no other proof, and so no reason to hurry.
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
  - name: The new primary has every commit that was acknowledged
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
  - name: The new primary takes writes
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
  - name: The other standbys follow it
    on: others.database
    unreachable: skip
    on_failure: continue
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
