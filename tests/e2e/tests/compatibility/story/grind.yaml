runbook: switchover
steps:
  - confirm: The wheel stands still
  - role.transfer: {}
