runbook: synchronous
steps:
  - { on: database, replica.status: { server: "${host.vars.server}" } }
  - { on: old.database, replica.set_synchronous: { server: "${host.vars.server}" } }
