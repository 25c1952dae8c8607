runbook: inspect
prechecks:
  - { name: Check the permit, on: old.gate, exec.check: { argv: [/bin/echo, expired], expect: output == 'valid' } }
steps:
  - { name: Inspect the stall, on: old.gate, exec.run: { argv: [/bin/echo, inspected], repeatable: true } }
