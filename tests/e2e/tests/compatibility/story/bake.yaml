runbook: switchover
steps:
  - { name: Close the bakery, on: old.gate, exec.run: { argv: [/bin/echo, closed], repeatable: true } }
  - role.transfer: {}
  - name: Order flour from the mill
    on: new.gate
    exec.run:
      argv: [/bin/sh, -c, 'echo ${dependencies.mill.gate.name} > "$FOLDER/flour"']
      environment: { FOLDER: "${secret('folder')}" }
      repeatable: true
