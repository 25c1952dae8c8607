# Its primary's host is under emergency control.
group: well
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
components:
  pump:
    on: gate
    every: 1s
    exclusive: true
    probe: { command: { argv: [/bin/sh, -c, 'test -e "$FOLDER/well"'], environment: { FOLDER: "${secret('folder')}" } } }
    stop:
      exec.run: { argv: [/bin/sh, -c, 'rm -f "$FOLDER/well"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
lease: { lasts: 25s, stop_within: 10s }
runbooks: { start: pump.yaml }
