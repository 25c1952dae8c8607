# "baton drain" runs this, after a switchover if the member is the primary.
runbook: drain
description: Take a standby out of service until it rejoins, so that it can be stopped or rebooted
on_failure: rollback
inputs:
  member: { type: member, required: true, description: the member to take out of service }
require:
  - expect: member_is_not_primary
    because: '${input.member.name} is the primary. Run "baton drain ${group.name} ${input.member.name}", which switches over first'
prechecks:
  - include: check_primary
steps:
  - { include: take_out, with: { member: "${input.member.name}", primary: old.database, servers: "${usable_servers}" } }
