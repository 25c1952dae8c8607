runbook: switchover
inputs:
  note: { type: string, default: moved }
prechecks:
  - { name: Check the target, on: new.gate, exec.check: { argv: [/bin/echo, ready], expect: output == 'ready' }, refuse: Repair the target }
steps:
  - name: Close the gate
    on: old.gate
    exec.run: { argv: [/bin/sh, -c, 'rm -f "$FOLDER/${group.name}"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
    undo:
      exec.run: { argv: [/bin/sh, -c, 'echo > "$FOLDER/${group.name}"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
  - role.transfer: {}
  - name: Open the gate
    on: new.gate
    exec.run:
      argv: [/bin/sh, -c, 'echo ${input.note} > "$FOLDER/${group.name}"']
      environment: { FOLDER: "${secret('folder')}" }
      repeatable: true
