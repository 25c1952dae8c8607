# This group is redefined, loses its lease and is then removed.
group: attic
description: Before the change
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
components:
  lamp:
    on: gate
    every: 500ms
    exclusive: true
    probe: { command: { argv: [/bin/sh, -c, 'test -e "$FOLDER/attic"'], environment: { FOLDER: "${secret('folder')}" } } }
    stop:
      exec.run: { argv: [/bin/sh, -c, 'rm -f "$FOLDER/attic"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
lease: { lasts: 15s, stop_within: 5s }
