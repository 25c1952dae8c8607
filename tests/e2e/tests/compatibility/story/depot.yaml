# A drill has moved its role, and the outage was measured. The way back is scheduled 80 years ahead.
group: depot
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
components:
  gate:
    on: gate
    every: 500ms
    exclusive: true
    probe: { command: { argv: [/bin/sh, -c, 'test -e "$FOLDER/depot"'], environment: { FOLDER: "${secret('folder')}" } } }
    stop:
      exec.run: { argv: [/bin/sh, -c, 'rm -f "$FOLDER/depot"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
objective: { served_by: gate, back_within: 5m, lose_at_most: 30s, drill_every: 3660d }
windows:
  always: { from: "00:00", to: "00:00", time_zone: UTC }
drills: { stay: 700000h, every: 3660d, window: always }
runbooks: { switchover: move.yaml }
