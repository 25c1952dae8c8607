# For when the primary is lost while the other member is detached, which failover refuses. That member's mgc is complete up to
# the moment at which it was detached.
runbook: force
description: Serve from a detached member's mgc after the primary is lost, losing all later writes
kind: forced
let:
  is_secondary: ${state != null && state.shipping != null && state.replication.role == 'standby'}
prechecks:
  - name: Check that the member has an mgc that can be opened
    on: new.database
    sql.query:
      sql: SELECT state_desc FROM sys.databases WHERE name = @P1
      params: ["${mgc}"]
      expect: "size(rows) == 1 && rows[0].state_desc in ['ONLINE', 'RESTORING']"
    refuse: Start SQL Server on ${new.database.name}. If ${mgc} is missing or suspect, restore a full backup WITH NORECOVERY
  - include: check_databases_down
  - include: confirm_front_end
  - { include: read_shipping, with: { copy: member } }
steps:
  - { include: read_topology, on: new.tools }
  - hook: before_stop
  - name: Copy any uncopied backup files from the backup share
    when: is_secondary
    on: new.database
    mssql.log_shipping.copy: { source: "${vars.share}", destination: "${host.vars.received}", source_may_be_down: true }
  - name: Apply any unapplied log backups, in sequence
    when: is_secondary
    on: new.database
    mssql.log_shipping.apply: { directory: "${host.vars.received}" }
  - role.rejoined: { member: "${new.name}" }
  - role.transfer: { because: "${new.name} was forced to serve without its latest writes" }
  - { name: Remove any log shipping from the new primary's mgc, on: new.database, mssql.log_shipping.remove: {} }
  - { include: serve, with: { member: "${new_member}" } }
