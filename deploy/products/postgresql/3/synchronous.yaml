runbook: synchronous
description: Turn synchronous replication on or off
inputs:
  on: { type: boolean, default: true, description: whether replication is synchronous }
steps:
  - include: read_servers
  - name: Apply the choice to the primary
    on: old.database
    replica.set_synchronous: { enabled: "${input.on}" }
