# Not in the vendor's procedure. "baton adopt" runs this after the origin was moved by hand, as with slonik's MOVE SET.
runbook: adopt
description: Record an origin that was moved by hand, and point the services to it
inputs:
  provider: { type: string, description: "the service provider's primary appliance, for a tenant without depends_on" }
let:
  new_responds: ${origin != null}
  old_replicates: ${new_responds && is_subscriber}
blocks:
  repoint:
    params: [where]
    steps:
      - { include: stop_services, with: { where: "${where}", undo: null } }
      - include: read_jdbc_urls
      - { include: reorder_addresses, with: { first: "${new.appliance}", undo: null } }
      - { include: point_diagnose, with: { title: "Point the diagnose service to the new origin on ${where}", to: "${new.appliance}", undo: null } }
prechecks:
  - name: Check that the new primary is the origin of every database
    on: new.appliance
    unreachable: skip
    slony.origin: {}
    register: origin
    refuse: There is nothing to adopt. To move the role, run "baton switchover ${group.name}"
    guard: role
  - { name: Read the old primary's Slony state, on: old.appliance, unreachable: skip, on_failure: continue, slony.state: {}, register: standby_state }
  - name: Check that the old primary is no longer an origin
    on: old.appliance
    when: standby_state != null && standby_state.replication.role == 'primary'
    slony.origin: { is: false }
  - name: Confirm the adoption of an appliance that does not respond
    when: "!new_responds"
    confirm: "${new.name} does not respond. Record it as primary anyway, and leave the services as they are?"
steps:
  - role.rejoined: { member: "${new.name}" }
  - role.transfer: {}
  - { role.detached: { member: "${old.name}", because: "it did not respond when ${new.name} was adopted" }, when: standby_state == null }
  - { include: read_port_use, with: { member: new, appliance: "${new.appliance}" }, when: new_responds }
  - { include: repoint, with: { where: the new primary }, on: new.appliance, when: new_responds }
  - { include: av_setup, on: new.appliance, when: new_responds, with: { to: "${new.appliance}", sequence: av-setup } }
  - { include: move_capabilities_with_role, when: new_responds }
  - { include: start_services, with: { where: the new primary }, on: new.appliance, when: new_responds }
  - { include: check_services, with: { where: the new primary }, on: new.appliance, when: new_responds }
  - hook: after_promote
  - { include: repoint, with: { where: the old primary }, on: old.appliance, unreachable: skip, when: new_responds }
  - include: av_setup
    on: old.appliance
    when: old_replicates
    with: { to: "${new.appliance}", title: Run av-setup on the old primary too, sequence: av-setup }
  - { include: start_services, with: { where: the old primary }, on: old.appliance, when: old_replicates }
  - { include: check_services, with: { where: the old primary }, on: old.appliance, when: old_replicates }
