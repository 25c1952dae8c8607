runbook: failover
kind: forced
steps:
  - role.transfer: {}
  - name: Hoist the flag
    on: new.gate
    independent: flag
    exec.run:
      argv: [/bin/sh, -c, 'test -e "$FOLDER/flag" && echo x >> "$FOLDER/${group.name}.hoisted"']
      environment: { FOLDER: "${secret('folder')}" }
      repeatable: true
  - name: Ring the bell
    on: new.gate
    exec.run:
      argv: [/bin/sh, -c, 'echo x >> "$FOLDER/${group.name}.rung"']
      environment: { FOLDER: "${secret('folder')}" }
      repeatable: true
