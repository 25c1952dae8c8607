runbook: failover
description: Replace a lost application server after its lease has expired
kind: forced
steps:
  - { name: "Stop the application, if its host is reachable", on: old.app, unreachable: skip, timeout: 10s, service.stop: { name: web, manager: sysv } }
  # The application stores no data, so the old member need not rejoin.
  - role.transfer: { detach_old: false }
  - { include: start_application, on: new.app }
