# Restores replication to the other site without moving the role, so the primary site keeps running.
runbook: rejoin
description: Make the other site a standby again, and recreate the databases that it has lost
inputs:
  member: { type: member, required: true, description: the member to rejoin }
  label: { type: string, default: rejoin, description: prefix of the backup file names }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
let:
  copies: ${before.replicas[input.member.database.vars.instance].databases}
  is_lost: ${!(item in copies) || copies[item].state in ['SUSPECT', 'EMERGENCY', 'OFFLINE']}
defaults:
  mssql.ag.*: { replicas: "${vars.nodes}" }
prechecks:
  - name: Check that the databases are online at the Primary node
    on: old.database
    mssql.ag.role: { is: primary, expect: "${all_present} && ${all_online}" }
  - name: Check that the member's node is Secondary
    on: input.member.database
    timeout: 2m
    mssql.ag.role: { is: secondary, wait: true }
    register: before
    refuse: Start SQL Server on ${input.member.database.name}. If it was reinstalled, join it to ${vars.ag} with ALTER AVAILABILITY GROUP … JOIN
  - include: read_clock
steps:
  - { include: copy_databases, on: input.member.database, when: is_lost, with: { selected: "${vars.databases}" } }
  # This rolls back the writes that the primary never received. SQL Server cannot back up a suspended copy first.
  - { name: Resume data movement of every database, overwrites_data: true, on: input.member.database, mssql.ag.resume: {} }
  - { include: wait_for_synchronizing, on: input.member.database, timeout: 4h }
  - { name: Mark the member as rejoined, role.rejoined: { member: "${input.member}" } }
