runbook: confirm-consumers
description: Record that you have checked the logical consumers after a failover
steps:
  - { name: Clear the alert about the consumers, on: old.database, pg.check_consumers: { confirmed: true }, keep: consumers_ahead }
