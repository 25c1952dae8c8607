runbook: relight
inputs: { member: { type: member, required: true } }
steps:
  - on: input.member.gate
    exec.run: { argv: [/bin/sh, -c, 'rm -f "$FOLDER/cold"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
