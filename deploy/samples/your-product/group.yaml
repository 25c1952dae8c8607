# Redis with one primary and one replica. README.md explains each part.
group: shop
primary: a
members: { a: { hosts: { redis: redis1 } }, b: { hosts: { redis: redis2 } } }
hosts: { redis1: { address: 10.0.0.11 }, redis2: { address: 10.0.0.12 } }
components:
  # Redis runs on both hosts. Only the primary accepts writes.
  writes:
    on: redis
    exclusive: true
    # A write with no effect, since the key does not exist. A replica rejects it.
    probe:
      command:
        argv: [/usr/bin/redis-cli, -e, DEL, baton-probe]
        environment: { REDISCLI_AUTH: "${secret('redis')}" }
        # These errors prove that the server accepts no writes. An authentication failure proves nothing.
        stopped: stderr.matches('READONLY|NOREPLICAS|Connection refused')
    stop:
      exec.run:
        argv: [/usr/bin/redis-cli, -e, CONFIG, SET, min-replicas-to-write, "99"]
        environment: { REDISCLI_AUTH: "${secret('redis')}" }
        repeatable: true
samples:
  replication:
    on: redis
    every: 5s
    action:
      exec.check:
        argv: [/usr/bin/redis-cli]
        environment: { REDISCLI_AUTH: "${secret('redis')}" }
        # A primary prints "master" and its offset. A replica prints "slave", host, port, link state and offset.
        stdin: "ROLE\nCONFIG GET min-replicas-to-write\n"
        expect: lines[0] in ['master', 'slave']
    primary: lines[0] == 'master' && lines[size(lines) - 1] != '99'
    healthy: lines[0] == 'slave' && lines[3] != 'sync'
    connected: lines[0] == 'slave' && lines[3] == 'connected'
    reason: "lines[0] == 'slave' ? 'its replication link is in state ' + lines[3] : 'it is not a replica; run the rejoin runbook'"
    position: "lines[0] == 'master' ? int(lines[1]) : lines[3] == 'connected' ? int(lines[4]) : null"
runbooks: { switchover: switchover.yaml, failover: failover.yaml, rejoin: rejoin.yaml, start: start.yaml }
# Omit these two lines until your drills have succeeded.
lease: 15s
automatic: { mode: observe, any: [writes], for: 10s, runbook: failover }
