# "baton adopt" runs this after mgc was moved by hand.
runbook: adopt
description: Record a primary that was opened by hand, and point the pool to it
let:
  select_writable: SELECT name FROM sys.databases WHERE name = @P1 AND state_desc = 'ONLINE' AND is_in_standby = 0
  new_responds: ${opened != null}
prechecks:
  - name: Check that the new primary's mgc is open for writing
    on: new.database
    unreachable: skip
    sql.query: { sql: "${select_writable}", params: ["${mgc}"], expect: "${one_row}" }
    register: opened
    refuse: There is nothing to adopt. To move the role, run "baton switchover ${group.name}"
    guard: role
  - { name: Read the state of the old primary's mgc, on: old.database, unreachable: skip, on_failure: continue, mssql.log_shipping.state: {}, register: old_state }
  - name: Check that the old primary's mgc is closed
    when: old_state != null
    on: old.database
    sql.query: { sql: "${select_writable}", params: ["${mgc}"], expect: "${no_rows}" }
  - name: Confirm the adoption of a member that does not respond
    when: "!new_responds"
    confirm: "${new.name} does not respond. Record it as primary anyway, and leave the pool as it is?"
steps:
  - role.rejoined: { member: "${new.name}" }
  - role.transfer: {}
  - { role.detached: { member: "${old.name}", because: "it did not respond when ${new.name} was adopted" }, when: old_state == null }
  - { name: Remove any log shipping from the new primary's mgc, when: new_responds, on: new.database, mssql.log_shipping.remove: {} }
  - { include: read_topology, when: new_responds, on: new.tools }
  - { include: serve, when: new_responds, with: { member: "${new_member}" } }
