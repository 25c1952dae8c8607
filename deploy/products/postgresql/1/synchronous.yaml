# With synchronous replication, each commit waits for all standbys, so any of them can take over if the primary's host
# is lost.
# Commits block while a standby is down: turn it off for that time.
runbook: synchronous
description: Turn synchronous replication on or off
inputs:
  on: { type: boolean, default: true, description: whether replication is synchronous }
steps:
  - { include: invalidate_proof, when: "!input.on" }
  - { include: read_servers, when: input.on }
  - name: "Turn synchronous replication ${input.on ? 'on' : 'off'}"
    on: old.database
    pg.synchronous: { standbys: "${!input.on ? [] : direct_standbys}" }
    register: enabled
    keep: synchronous
  - name: Record the proof of synchronous replication
    when: input.on
    on: old.database
    pg.synchronous: { standbys: "${enabled.standbys}" }
    keep: waited
