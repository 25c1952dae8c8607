runbook: paint
steps:
  - { name: Paint the sign, on: old.gate, exec.run: { argv: [/bin/echo, "${vars.sign}"], repeatable: true } }
