# The vendor's "Promote the Secondary Service Provider Appliance to Primary". Run it after a failover.
runbook: promote
description: Permanently promote the secondary service provider appliance to primary
require: ["${pair_for_promote}", "${failover_before_promote}"]
prechecks:
  - include: check_no_replication
  - include: check_appliance_names
    with: { connection: fdb, failed: "${appliance_a}", promoted: "${appliance_b}", refuse: "Use the host names from table appliance in ${group.name}" }
    on: old.appliance
steps:
  - hook: before_stop
  - { include: stop_dtservice, with: { owner: service provider } }
  - { include: remove_address, on: appliance, unreachable: skip }
  - { include: stop_slons, with: { title: Stop all slony daemons on all service provider appliances, undo: null }, on: appliance, unreachable: skip }
  - include: drop_schemas
  - { include: move_capabilities, with: { connection: fdb, failed: "${appliance_a}", promoted: "${appliance_b}" }, on: old.appliance }
  - { include: verify_capabilities, with: { connection: fdb }, on: old.appliance }
  - { include: start_dtservice, with: { title: Start dtService on the appliances other than the failed one } }
  - include: check_dtservice
  - hook: after_promote
  # The vendor now stops dtService on all but the primary. With two appliances, one of them failed, there is nothing to stop.
  - { include: reinitialise_slony, on: old.appliance }
  - { include: verify_master, with: { space: "" } }
  - { include: verify_sets, with: { title: Verify that the set contains every table and sequence }, on: old.appliance }
  - { include: start_dtservice, with: { title: Ensure that dtService is running on all appliances except the failed one } }
