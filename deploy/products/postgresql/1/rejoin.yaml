# Rejoins a server as a standby with the least invasive method that works: follow, then pg_rewind, then a new base
# backup.
# Data that only this server has is lost, except that a base backup keeps the old data directory next to the new one.
runbook: rejoin
description: Rejoin a server as a standby of the primary
inputs:
  member: { type: member, required: true, description: the member to rejoin }
  at_worst: { type: choice, choices: [follow, rewind, copy], default: copy, description: "the most invasive method allowed: follow (data unchanged), rewind (pg_rewind) or copy (new base backup)" }
require:
  - expect: member_is_not_primary
    because: "${input.member.name} is the primary and cannot follow itself"
steps:
  - name: Stop the rejoining server if it accepts writes
    on: input.member.database
    pg.stop: { checkpoint: false }
  - include: inherit_tls
  - name: Make the server a standby of the primary
    on: input.member.database
    timeout: 24h
    overwrites_data: input.at_worst != 'follow'
    pg.follow:
      at_worst: "${input.at_worst}"
      upstream: "${current_upstream}"
  - role.rejoined: { member: "${input.member}" }
  - automatic.rearm: {}
  - { include: restore_synchronous_after_rejoin, on_failure: continue }
