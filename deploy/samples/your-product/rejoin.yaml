# The old primary is back. Its data is saved to a file, and then replaced by the new primary's.
runbook: rejoin
inputs: { member: { type: member, required: true, description: the member to rejoin } }
vars: { saved: "/var/backups/redis" }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
defaults:
  exec.run: { argv: [/usr/bin/redis-cli, -e], environment: { REDISCLI_AUTH: "${secret('redis')}" }, repeatable: true }
  exec.check: { argv: [/usr/bin/redis-cli, -e], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
  wait.until: { argv: [/usr/bin/redis-cli, ROLE], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
steps:
  - { name: Read the member's role, on: input.member.redis, exec.check: { argv: [ROLE] }, register: role }
  # Each run writes a new file, so that a second run does not replace the only copy.
  - { name: Choose a file name, on: input.member.redis, exec.check: { argv: [EVAL, "return table.concat(redis.call('TIME'), '.')", "0"] }, register: time }
  - name: Save the member's own data
    when: role.output.startsWith('master')
    on: input.member.redis
    timeout: 1h
    exec.run: { argv: [--rdb, "${vars.saved}/before-rejoin-${time.output}.rdb"] }
  - name: Make the member a replica of the primary
    on: input.member.redis
    overwrites_data: true
    saved_to: ${vars.saved}/before-rejoin-TIME.rdb
    exec.run: { argv: [REPLICAOF, "${old.redis.address}", "6379"] }
  - { name: Persist the configuration, on: input.member.redis, exec.run: { argv: [CONFIG, REWRITE] } }
  - name: Wait for the full synchronization
    on: input.member.redis
    wait.until: { expect: "lines[0] == 'slave' && lines[3] == 'connected'" }
    timeout: 1h
  - role.rejoined: { member: "${input.member}" }
  - automatic.rearm: {}
