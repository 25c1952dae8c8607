runbook: detach
description: Record that a standby does not replicate, so that no run waits for it
inputs:
  member: { type: member, required: true, description: the member to detach }
steps:
  - role.detached: { member: "${input.member}", because: replication stopped }
