# Starts what is not running on the active side, as after a reboot. Unlike configure, it stops nothing, and also works
# while the secondary side is active.
runbook: start
description: Start the Data Mover services that are not running on the active servers
let:
  active_side: { member: old, title: active }
prechecks:
  - { include: check_repository, with: { side: "${active_side}", server: "${old.repository.name}" } }
steps:
  - { include: record_active, with: { side: "${active_side}", epoch: "${group.epoch}" } }
  - { include: start_data_mover, with: { side: "${active_side}" } }
  - { include: start, with: { service: "${sync}", side: "${active_side}", ready: null }, when: is_home }
