# Halts until somebody has put paper in.
runbook: print
kind: maintenance
steps:
  - name: Print the books
    on: app
    exec.run: { argv: [/bin/sh, -c, 'echo x >> "$FOLDER/print.tried"; test -e "$FOLDER/paper"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
  - name: Bind them
    on: app
    exec.run: { argv: [/bin/echo, bound], repeatable: true }
