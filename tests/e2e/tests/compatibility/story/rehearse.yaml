runbook: rehearse
steps:
  - on: new.database
    pg.rehearse:
      server: "${host.vars.server}"
      primary: { host: "${old.database.address}", port: 5455, user: postgres }
      directory: /srv/ledger/copies
      share_volume: true
      min_free: 1MiB
      checks: [{ name: The copy is promoted, sql: select not pg_is_in_recovery() }]
