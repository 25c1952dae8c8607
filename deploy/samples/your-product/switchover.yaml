# Both servers run. No write is lost.
runbook: switchover
on_failure: rollback
defaults:
  exec.run: { argv: [/usr/bin/redis-cli, -e], environment: { REDISCLI_AUTH: "${secret('redis')}" }, repeatable: true }
  exec.check: { argv: [/usr/bin/redis-cli, ROLE], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
  wait.until: { argv: [/usr/bin/redis-cli, ROLE], environment: { REDISCLI_AUTH: "${secret('redis')}" } }
prechecks:
  - name: The new primary follows the old one
    on: new.redis
    exec.check: { expect: "lines[0] == 'slave' && lines[3] == 'connected'" }
    refuse: Run "baton run ${group.name} rejoin -i member=${new.name}" first
steps:
  - name: The old primary refuses writes
    on: old.redis
    exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "99"] }
    undo: { exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "0"] } }
  # The primary's own offset, and what its one replica has acknowledged.
  - name: The replica has every write
    on: old.redis
    wait.until: { expect: "size(lines) == 5 && lines[1] == lines[4]" }
    timeout: 30s
  - role.transfer: {}
  - { name: The new primary follows nobody, on: new.redis, exec.run: { argv: [REPLICAOF, "NO", ONE] } }
  - { name: It takes writes, on: new.redis, exec.run: { argv: [CONFIG, SET, min-replicas-to-write, "0"] } }
  - { name: The old one follows it, on: old.redis, exec.run: { argv: [REPLICAOF, "${new.redis.address}", "6379"] } }
  - { name: Both keep this when they restart, on: redis, exec.run: { argv: [CONFIG, REWRITE] } }
