runbook: stop
steps:
  - { on: old.database, pg.shut_down: { server: "${host.vars.local_server}" } }
