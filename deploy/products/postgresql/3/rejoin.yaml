# Uses the least invasive method that works: follow, then pg_rewind, then a new copy.
runbook: rejoin
description: Make a server a standby of the primary, also from an empty data directory
inputs:
  member: { type: member, required: true, description: the member to rejoin }
  at_worst: { type: choice, choices: [follow, rewind, copy], default: copy, description: "the most invasive method allowed: follow (data unchanged), rewind (pg_rewind) or copy (new base backup)" }
  in_place: { type: boolean, default: true, description: "whether a copy may fill an empty directory, and replace the data on a mount point or in tablespaces" }
require:
  - expect: member_is_not_primary
    because: "${input.member.name} is the primary and cannot follow itself"
steps:
  # A copy can take hours, and commits must not wait for this member meanwhile. Other repairs do this before a repair.
  - { include: restore_synchronous, when: input.in_place, on_failure: continue }
  # This fails for an empty directory. The next step refuses a server that accepts writes.
  - { name: Stop the rejoining server if it accepts writes, on: input.member.database, on_failure: continue, pg.stop: { checkpoint: false } }
  - include: inherit_tls
  - name: Make the server a standby of the primary
    on: input.member.database
    timeout: 24h
    overwrites_data: input.at_worst != 'follow'
    pg.follow:
      at_worst: "${input.at_worst}"
      in_place: "${input.in_place}"
      restore: "${host.vars.local_restore}"
      bin_dir: "${vars.bin_dir}"
      upstream: "${current_upstream}"
  - role.rejoined: { member: "${input.member}" }
  - automatic.rearm: {}
  # "others" excludes a member that was detached when the run was planned.
  - { name: Read the state of the rejoined server, on: input.member.database, on_failure: continue, timeout: 5s, replica.status: {} }
  - { include: restore_synchronous, on_failure: continue }
