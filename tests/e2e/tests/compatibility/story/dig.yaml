runbook: dig
steps:
  - on: app
    exec.run: { argv: [/bin/sh, -c, 'echo x >> "$FOLDER/dig.begun"; exec sleep 1000'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
