runbook: switchover
description: Move the application, and connect it to the primary of orders
on_failure: rollback
steps:
  - { name: Stop the application, on: old.app, service.stop: { name: web, manager: sysv }, undo: { service.start: { name: web, manager: sysv } } }
  - role.transfer: {}
  - { include: start_application, on: new.app }
