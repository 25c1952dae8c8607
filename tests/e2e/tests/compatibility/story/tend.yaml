# Ends in the middle of its second step. Its time is long, because the record is opened many years later, and is to go on all the same.
runbook: tend
description: Look after the shop
kind: maintenance
steps:
  - name: Begin
    on: app
    exec.run: { argv: [/bin/echo, begun], repeatable: true }
  - together:
      # What it did can be seen: an agent that was interrupted does it again.
      - name: Sweep
        on: app
        timeout: 800000h
        exec.run:
          argv: [/bin/sh, -c, 'cd "$FOLDER"; echo x >> sweep.begun; while [ ! -e sweep.go ]; do sleep 0.05; done; echo x >> sweep.done']
          environment: { FOLDER: "${secret('folder')}" }
          unless: { argv: [/bin/sh, -c, 'test -e "$FOLDER/sweep.done"'], environment: { FOLDER: "${secret('folder')}" } }
      # What it did cannot be seen: an agent that was interrupted never does it again, and says that nobody knows.
      - name: Charge
        on: host:db1
        timeout: 800000h
        exec.run:
          argv: [/bin/sh, -c, 'cd "$FOLDER"; echo x >> charge.begun; while [ ! -e charge.go ]; do sleep 0.05; done; echo x >> charge.done']
          environment: { FOLDER: "${secret('folder')}" }
  - confirm: Everything is in its place
  - name: End
    on: database
    parallel: 1
    exec.run: { argv: [/bin/echo, ended], repeatable: true }
