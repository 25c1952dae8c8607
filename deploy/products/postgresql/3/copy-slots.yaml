runbook: copy-slots
description: Copy the permanent replication slots to one standby
inputs:
  member: { type: member, required: true, description: the standby }
require:
  - expect: member_is_not_primary
    because: "${input.member.name} is the primary"
steps:
  - { include: sync_slots, with: { standbys: input.member.database } }
