# The vendor's "Promote the Secondary Tenant Appliance to Primary". Run it after a failover of the tenant's group.
# The capabilities belong to the service provider: they are changed in the fdb of its primary appliance.
runbook: promote
description: Permanently promote the secondary tenant appliance to primary
inputs:
  provider: { type: string, required: "${needs_provider_input}", description: "host name of the service provider's primary appliance" }
require: ["${pair_for_promote}", "${failover_before_promote}"]
let:
  promotion: { connection: provider, failed: "${appliance_a}", promoted: "${appliance_b}" }
prechecks:
  - include: check_no_replication
  - { include: check_provider, with: "${promotion}" }
  - { include: check_provider_not_replaced, with: "${promotion}", on: provider }
steps:
  - hook: before_stop
  - { include: stop_dtservice, with: { owner: tenant } }
  - { include: remove_address, on: appliance, unreachable: skip }
  - { include: stop_slons, with: { title: Stop all slony daemons on all tenant appliances in the organisation, undo: null }, on: appliance, unreachable: skip }
  # "If required, back up the database on the primary appliance and restore it": the failover has an input for that.
  - include: drop_schemas
  - { include: move_capabilities, with: "${promotion}", on: "host:${provider_host}" }
  - { include: verify_capabilities, with: { connection: provider }, on: "host:${provider_host}" }
  # For a tenant, the vendor clicks "reinit slony" with "Fabric" selected.
  - { include: reinitialise_slony, with: { daemons: "slony daemons of fdb, edb and avdb" }, on: old.appliance }
  - include: verify_master
  - { include: verify_sets, on: old.appliance }
  - { include: start_dtservice, with: { title: Start dtService on all tenant appliances except the failed one } }
  - include: check_dtservice
  - hook: after_promote
