# The primary is lost, and with it the writes that the replica does not have yet.
runbook: failover
kind: forced
defaults:
  exec.run: { argv: [/usr/bin/redis-cli, -e], environment: { REDISCLI_AUTH: "${secret('redis')}" }, repeatable: true }
  exec.check: { argv: [/usr/bin/redis-cli, ROLE], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
prechecks:
  - name: Check that the replica responds and has a complete copy
    on: new.redis
    exec.check: { expect: "lines[0] == 'slave' && lines[3] != 'sync'" }
    refuse: Start Redis on ${new.name}. If it runs, check "redis-cli ROLE" there, because its data may be incomplete
    guard: replica
steps:
  - name: Block writes on the old primary, unless it is down
    on: old.redis
    unreachable: skip
    timeout: 10s
    exec.run:
      argv: [CONFIG, SET, min-replicas-to-write, "99"]
      expect: exit_code == 0 || stderr.contains('Connection refused')
  - role.transfer: {}
  - { name: Promote the replica, on: new.redis, exec.run: { argv: [REPLICAOF, "NO", ONE] } }
  - { name: Allow writes on the new primary, on: new.redis, exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "0"] } }
  - { name: Persist the configuration, on: new.redis, exec.run: { argv: [CONFIG, REWRITE] } }
