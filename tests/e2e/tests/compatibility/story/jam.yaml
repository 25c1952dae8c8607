runbook: switchover
on_failure: rollback
steps:
  - name: Close the door
    on: old.gate
    exec.run: { argv: [/bin/echo, closed], repeatable: true }
    undo: { exec.run: { argv: [/bin/echo, opened], repeatable: true } }
  - { name: Open the other door, on: new.gate, exec.run: { argv: [/bin/sh, -c, 'exit 1'], repeatable: true } }
  - role.transfer: {}
