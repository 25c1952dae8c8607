runbook: failover
description: The old server is lost
kind: forced
steps:
  - name: Force it
    on: new.database
    mssql.ag.force_failover: { group: BOOKS, connection: "${host.vars.connection}", accept_data_loss: "${accepted_data_loss}" }
  - role.transfer: { because: "${old.name} burnt down" }
