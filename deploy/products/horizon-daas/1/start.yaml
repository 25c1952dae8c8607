# Not in the vendor's procedure. Starts what is not running, and stops nothing.
runbook: start
description: Start the services and slony daemons of the primary appliance, and of a standby that subscribes to it
prechecks:
  - include: read_primary_state
  - { name: Read the other appliance's Slony state, on: others.appliance, when: is_pair, unreachable: skip, on_failure: continue, slony.state: {}, register: standby_state }
steps:
  - { include: start_services, with: { where: the primary appliance }, on: old.appliance }
  - { include: check_services, with: { where: the primary appliance }, on: old.appliance }
  - hook: after_promote
  - { name: Start the slony daemons on the primary appliance, on: old.appliance, when: "!is_standalone", slony.start: {} }
  - { name: Start the slony daemons on the standby, on: others.appliance, when: is_subscriber, slony.start: {} }
  - { include: start_services, with: { where: the standby }, on: others.appliance, when: is_subscriber }
  - { include: check_services, with: { where: the standby }, on: others.appliance, when: is_subscriber }
