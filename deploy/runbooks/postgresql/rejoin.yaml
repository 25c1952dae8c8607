# Rejoins a server as a standby with the least invasive method that works: follow, then pg_rewind, then a new base
# backup.
# Data that only this server has is lost, except that a base backup keeps the old data directory next to the new one.
runbook: rejoin
description: Rejoin a server as a standby of the primary
inputs:
  member: { type: member, required: true, description: the member to rejoin }
  at_worst: { type: choice, choices: [follow, rewind, copy], default: copy, description: "the most invasive method allowed: follow (data unchanged), rewind (pg_rewind) or copy (new base backup)" }
require:
  - expect: input.member.name != group.primary
    because: "${input.member.name} is the primary and cannot follow itself"
steps:
  - name: Stop the rejoining server if it accepts writes
    on: input.member.database
    pg.stop: { server: "${vars.server}", checkpoint: false }
  - name: Make the server a standby of the primary
    on: input.member.database
    timeout: 24h
    overwrites_data: input.at_worst != 'follow'
    pg.follow:
      server: "${vars.server}"
      name: "${host.name}"
      at_worst: "${input.at_worst}"
      upstream: { host: "${old.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
  - role.rejoined: { member: "${input.member}" }
  - automatic.rearm: {}
  - name: Read the replication settings of all servers
    when: has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: database
    unreachable: skip
    on_failure: continue
    timeout: 10s
    pg.state: { server: "${vars.server}" }
    register: servers
  # The failover turned synchronous replication off. It stays off while another standby is down.
  # Delayed and cascading standbys are excluded.
  - name: Re-enable synchronous replication
    when: has(facts.synchronous) && size(facts.synchronous.standbys) > 0
    on: old.database
    on_failure: continue
    pg.synchronous:
      server: "${vars.server}"
      standbys: >-
        ${group.others.map(member, member.database.name).filter(name,
        !(name in servers && servers[name] != null && has(servers[name].delay_ms) && (servers[name].delay_ms > 0
        || servers[name].streaming && !servers[old.database.name].standbys.exists(direct, direct.name == servers[name].name))))}
    keep: waited
