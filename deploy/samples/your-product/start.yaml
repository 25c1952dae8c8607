runbook: start
steps:
  - name: Allow writes on the primary, after its agent has blocked them
    on: old.redis
    exec.run: { argv: [/usr/bin/redis-cli, -e, CONFIG, SET, min-replicas-to-write, "0"], environment: { REDISCLI_AUTH: "${secret('redis')}" }, repeatable: true }
