# A repair has relit the standby's burner.
group: kiln
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
components:
  burner:
    on: gate
    every: 500ms
    checks: 1
    probe: { command: { argv: [/bin/sh, -c, '! test -e "$FOLDER/cold"'], environment: { FOLDER: "${secret('folder')}" } } }
runbooks: { failover: failover.yaml, relight: relight.yaml }
automatic:
  mode: on
  any: [burner]
  for: 1h
  runbook: failover
  two_primaries: accepted
  repairs:
    relight: { when: member.reachable && member.failed, for: 1s, rate_limit: 50/1h, priority: 10 }
