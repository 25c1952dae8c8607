# With synchronous replication, each commit waits for all standbys, so any of them can take over if the primary's host
# is lost.
# Commits block while a standby is down: turn it off for that time.
runbook: synchronous
description: Turn synchronous replication on or off
inputs:
  on: { type: boolean, default: true, description: whether replication is synchronous }
# The group stores two facts. "synchronous" is the desired setting and persists. "waited" is the proof for a failover,
# and every promotion invalidates it.
steps:
  # Do this first: if the primary were lost between the two steps, a failover would rely on an outdated proof.
  - name: Invalidate the proof of synchronous replication
    when: "!input.on"
    on: old.database
    pg.state: { server: "${vars.server}" }
    keep: waited
  - name: Read the replication settings of all servers
    when: input.on
    on: database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.state: { server: "${vars.server}" }
    register: servers
  # Delayed and cascading standbys are excluded from synchronous replication.
  - name: "Turn synchronous replication ${input.on ? 'on' : 'off'}"
    on: old.database
    pg.synchronous:
      server: "${vars.server}"
      standbys: >-
        ${!input.on ? [] : group.others.map(member, member.database.name).filter(name,
        !(name in servers && servers[name] != null && has(servers[name].delay_ms) && (servers[name].delay_ms > 0
        || servers[name].streaming && !servers[old.database.name].standbys.exists(direct, direct.name == servers[name].name))))}
    register: enabled
    keep: synchronous
  - name: Record the proof of synchronous replication
    when: input.on
    on: old.database
    pg.synchronous: { server: "${vars.server}", standbys: "${enabled.standbys}" }
    keep: waited
