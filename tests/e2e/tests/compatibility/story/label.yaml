runbook: label
steps:
  - role.transfer: {}
  - { name: Label the sacks, on: store, unreachable: skip, exec.run: { argv: [/bin/echo, "${new.name}"], repeatable: true } }
