runbook: rearm
description: Allow another automatic failover
steps:
  - automatic.rearm: {}
