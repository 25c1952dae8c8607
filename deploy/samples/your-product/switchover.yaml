# Both servers run. No write is lost.
runbook: switchover
on_failure: rollback
defaults:
  exec.run: { argv: [/usr/bin/redis-cli, -e], environment: { REDISCLI_AUTH: "${secret('redis')}" }, repeatable: true }
  exec.check: { argv: [/usr/bin/redis-cli, ROLE], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
  wait.until: { argv: [/usr/bin/redis-cli, ROLE], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
prechecks:
  - name: Check that the replica is connected to the primary
    on: new.redis
    exec.check: { expect: "lines[0] == 'slave' && lines[3] == 'connected'" }
    refuse: Run "baton run ${group.name} rejoin -i member=${new.name}" first
steps:
  - name: Block writes on the old primary
    on: old.redis
    exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "99"] }
    undo: { exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "0"] } }
  # Compares the primary's offset with the offset that its only replica has acknowledged.
  - name: Wait until the replica has every write
    on: old.redis
    wait.until: { expect: "size(lines) == 5 && lines[1] == lines[4]" }
    timeout: 30s
  - role.transfer: {}
  - { name: Promote the replica, on: new.redis, exec.run: { argv: [REPLICAOF, "NO", ONE] } }
  - { name: Allow writes on the new primary, on: new.redis, exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "0"] } }
  - { name: Make the old primary a replica, on: old.redis, exec.run: { argv: [REPLICAOF, "${new.redis.address}", "6379"] } }
  - { name: Persist the configuration on both servers, on: redis, exec.run: { argv: [CONFIG, REWRITE] } }
