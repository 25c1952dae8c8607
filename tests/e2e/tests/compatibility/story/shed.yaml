# The primary's agent cannot stop the component, so its lease proves nothing.
group: shed
primary: a
members: { a: { hosts: { gate: db2 } }, b: { hosts: { gate: db1 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
components:
  pump:
    on: gate
    every: 1s
    exclusive: true
    probe: { command: { argv: [/bin/sh, -c, 'exit 1'] } }
    stop: { exec.run: { argv: [/bin/false], repeatable: true } }
lease: { lasts: 25s, stop_within: 10s }
