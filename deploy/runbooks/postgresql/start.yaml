# The primary was stopped: by its agent when no coordinator could be reached, by a power cut, by a person. It takes writes again.
runbook: start
description: Start the primary where the role is
steps:
  - name: What the server is now
    on: old.database
    on_failure: continue
    pg.state: { server: "${vars.server}" }
    register: found
  # Its agent had stopped it, and a boot or a person has started it since: then it only answers, and nobody takes writes.
  - name: One that only answers says how far its log goes
    when: found != null && (found.role == 'standby' || found.role == 'ended')
    on: old.database
    on_failure: continue
    timeout: 1h
    pg.start: { server: "${vars.server}", role: standby }
    register: own
  - name: No other server has more
    when: own != null
    on: others.database
    unreachable: skip
    pg.state: { server: "${vars.server}", expect: "role != 'primary' && timeline <= ${own.timeline} && (wal == null || wal <= ${own.wal})" }
  # First: if the primary were lost right after its promotion, a failover would go by a proof that is none any more.
  - name: What was known of commits that waited counts no more
    when: own != null
    on: old.database
    pg.state: { server: "${vars.server}" }
    keep: waited
  - name: It is promoted, since it was the last to take writes
    when: own != null
    on: old.database
    pg.promote: { server: "${vars.server}", proof: "${own}" }
  - name: The primary takes writes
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
  # The promotion has ended that. While a standby is still away it stays so: see the runbook synchronous.
  # Commits do not wait for delayed or cascading standbys.
  - name: Commits wait for the standbys again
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
