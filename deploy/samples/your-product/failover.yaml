# The primary is lost, and with it the writes that the replica does not have yet.
runbook: failover
kind: forced
defaults:
  exec.run: { argv: [/usr/bin/redis-cli, -e], environment: { REDISCLI_AUTH: "${secret('redis')}" }, repeatable: true }
  exec.check: { argv: [/usr/bin/redis-cli, ROLE], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
prechecks:
  - name: The replica answers, and has a whole copy
    on: new.redis
    exec.check: { expect: "lines[0] == 'slave' && lines[3] != 'sync'" }
    refuse: Start Redis on ${new.name}. If it runs, check "redis-cli ROLE" there, because its data may be incomplete
    guard: replica
steps:
  - name: The old primary refuses writes, or no Redis listens there
    on: old.redis
    unreachable: skip
    timeout: 10s
    exec.run:
      argv: [CONFIG, SET, min-replicas-to-write, "99"]
      expect: exit_code == 0 || stderr.contains('Connection refused')
  - role.transfer: {}
  - { name: The new primary follows nobody, on: new.redis, exec.run: { argv: [REPLICAOF, "NO", ONE] } }
  - { name: It takes writes, on: new.redis, exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "0"] } }
  - { name: It keeps this when it restarts, on: new.redis, exec.run: { argv: [CONFIG, REWRITE] } }
