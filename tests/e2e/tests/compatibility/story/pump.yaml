runbook: start
steps:
  - on: old.gate
    exec.run: { argv: [/bin/sh, -c, 'echo > "$FOLDER/well"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
