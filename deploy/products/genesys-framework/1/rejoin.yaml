# Restores replication to the other site without moving the role, so the primary site keeps running.
runbook: rejoin
description: Make the other site a standby again, and recreate the databases that it has lost
inputs:
  member: { type: member, required: true, description: the member to rejoin }
  label: { type: string, default: rejoin, description: prefix of the backup file names }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
prechecks:
  - include: check_rejoin
steps:
  - include: restore_lost
  - include: resume_member
  - { include: wait_for_synchronizing, on: input.member.database, timeout: 4h }
  - { name: Mark the member as rejoined, role.rejoined: { member: "${input.member}" } }
  - { include: require_secondaries, on: old.database }
