# With it each commit waits until all standbys have it, and any of them can take over when the primary is lost with its host.
# While a standby is away commits wait: switch it off for that time.
runbook: synchronous
description: Make commits wait for the standbys, or not
inputs:
  on: { type: boolean, default: true, description: whether commits wait }
# The group keeps two facts. "synchronous" is what you want, and stays. "waited" is the proof for a failover, and every promotion
# ends it.
steps:
  # First: if the primary were lost between the two, a failover would go by a proof that is none any more.
  - name: What was known of commits that waited counts no more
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
  # Commits do not wait for delayed or cascading standbys.
  - name: "Commits wait for ${input.on ? 'the standbys' : 'nobody'}"
    on: old.database
    pg.synchronous:
      server: "${vars.server}"
      standbys: >-
        ${!input.on ? [] : group.others.map(member, member.database.name).filter(name,
        !(name in servers && servers[name] != null && has(servers[name].delay_ms) && (servers[name].delay_ms > 0
        || servers[name].streaming && !servers[old.database.name].standbys.exists(direct, direct.name == servers[name].name))))}
    register: enabled
    keep: synchronous
  - name: From now on that is a proof
    when: input.on
    on: old.database
    pg.synchronous: { server: "${vars.server}", standbys: "${enabled.standbys}" }
    keep: waited
