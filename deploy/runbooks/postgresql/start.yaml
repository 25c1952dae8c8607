# Restarts a primary that was stopped by a power failure, by an operator, or by its agent when no coordinator was
# reachable.
runbook: start
description: Start PostgreSQL on the member that has the primary role
steps:
  - name: Read the server state
    on: old.database
    on_failure: continue
    pg.state: { server: "${vars.server}" }
    register: found
  # If the agent stopped the server and a reboot or an operator has started it since, it is read-only and no server
  # accepts writes.
  - name: Read the final WAL position of the read-only server
    when: found != null && (found.role == 'standby' || found.role == 'ended')
    on: old.database
    on_failure: continue
    timeout: 1h
    pg.start: { server: "${vars.server}", role: standby }
    register: own
  - name: Check that no other server is ahead
    when: own != null
    on: others.database
    unreachable: skip
    pg.state: { server: "${vars.server}", expect: "role != 'primary' && timeline <= ${own.timeline} && (wal == null || wal <= ${own.wal})" }
  # Do this first: if the primary were lost right after its promotion, a failover would rely on an outdated proof.
  - name: Invalidate the proof of synchronous replication
    when: own != null
    on: old.database
    pg.state: { server: "${vars.server}" }
    keep: waited
  - name: Promote the server, which was the last primary
    when: own != null
    on: old.database
    pg.promote: { server: "${vars.server}", proof: "${own}" }
  - name: Start the primary
    on: old.database
    timeout: 1h
    pg.start: { server: "${vars.server}", role: primary }
  - name: Read the replication settings of all servers
    when: own != null && has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.state: { server: "${vars.server}" }
    register: servers
  # The promotion turned synchronous replication off. It stays off while a standby is down: see the synchronous runbook.
  # Delayed and cascading standbys are excluded.
  - name: Re-enable synchronous replication
    when: own != null && has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: old.database
    retry: { attempts: 3, delay: 5s }
    on_failure: continue
    pg.synchronous:
      server: "${vars.server}"
      standbys: >-
        ${group.others.map(member, member.database.name).filter(name,
        !(name in servers && servers[name] != null && has(servers[name].delay_ms) && (servers[name].delay_ms > 0
        || servers[name].streaming && !servers[old.database.name].standbys.exists(direct, direct.name == servers[name].name))))}
    keep: waited
