# A server comes back as a standby, by the least that does it: as it is, else rewound, else as a new copy of the primary.
# What only this server has is gone afterwards, but for the directory that a copy leaves beside the data.
runbook: rejoin
description: Make a server a standby of the primary again
inputs:
  member: { type: member, required: true, description: the member that comes back }
  at_worst: { type: choice, choices: [follow, rewind, copy], default: copy, description: "what may be done to its data: follow (nothing), rewind, copy" }
require:
  - expect: input.member.name != group.primary
    because: "${input.member.name} is primary, and cannot follow itself"
steps:
  - name: It takes no writes
    on: input.member.database
    pg.stop: { server: "${vars.server}", checkpoint: false }
  - name: It follows the primary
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
  # The failover has ended that. While another standby is still away it stays so.
  # Commits do not wait for delayed or cascading standbys.
  - name: Commits wait for the standbys again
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
