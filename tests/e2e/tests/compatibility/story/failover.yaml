runbook: failover
description: The old side is lost
kind: forced
steps:
  - role.transfer: { because: "the site was lost" }
