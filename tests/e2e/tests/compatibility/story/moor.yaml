runbook: drain
inputs: { member: { type: member, required: true } }
steps:
  - role.detached: { member: "${input.member}", because: maintenance, maintenance: true }
