# Lync Server 2013 / Skype for Business Server 2015, "To fail over Persistent Chat Server": the primary's data centre is lost,
# and the backup data centre's copy of mgc, kept by log shipping, becomes the primary.
runbook: failover
description: Fail over to the backup data centre's mgc after the primary's Persistent Chat services are lost
kind: forced
inputs:
  active_servers: { type: list, description: "the servers to make active; by default all servers of the new site" }
  use_recovered_copy: { type: boolean, default: false, description: "serve a backup mgc that was recovered by hand as it is, without applying any log backup" }
let:
  applies_logs: "${!input.use_recovered_copy}"
  select_state: SELECT state_desc, is_in_standby FROM sys.databases WHERE name = @P1
target:
  - expect: candidate.site != old.site
    because: "log shipping goes to another data centre; ${candidate.name} is in ${candidate.site}, the same site as ${old.name}. To fail over to the mirror inside a site, use Invoke-CsDatabaseFailover"
require:
  - "${require_servers}"
  - "${require_near_servers}"
  - "${require_mirror_share}"
prechecks:
  - name: Check that the Persistent Chat services of the primary's data centre are completely unavailable
    on: old.chat
    coordinators.unreachable: { tcp: ["${host.address}:${vars.chat_port}"], from: 2 }
    guard: services-answer
  - include: check_databases_down
  - name: Confirm that the compliance database mgccomp is not failed over
    confirm: "The compliance database ${mgccomp} is NOT failed over: it is transient, and data that its adapter has not processed stays in ${old.site}. Confirm that the adapter's output is taken care of."
  - include: confirm_front_end
  # The log shipping procedures require sysadmin, and the first of them runs only after the prompts.
  - name: Check that Baton's login is sysadmin on the backup SQL Server, as log shipping requires
    on: new.database
    sql.query: "${is_sysadmin}"
    refuse: >-
      Start SQL Server on ${new.database.name}, or restart it if it hangs.
      If it responds, add the login of the "sql" connection to the sysadmin role on that server
  # After a disaster test, for example. Such a copy has no log backup left to apply, and so looks complete.
  - name: Check that the backup mgc was not recovered by hand
    when: applies_logs
    on: new.database
    sql.query:
      sql: "${select_state}"
      params: ["${mgc}"]
      expect: "size(rows) == 1 && (rows[0].state_desc in ['RESTORING', 'RECOVERING'] || rows[0].is_in_standby)"
    refuse: >-
      Restore ${mgc} on ${new.database.name} from a full backup WITH NORECOVERY, then start this again. To serve a recovered
      copy as it is, without the primary's later changes, add -i use_recovered_copy=true
  # use_recovered_copy skips the log backups, which would lose data on a copy that can still apply them.
  - name: Check that the backup mgc is already recovered
    when: input.use_recovered_copy
    on: new.database
    sql.query:
      sql: "${select_state}"
      params: ["${mgc}"]
      expect: "size(rows) == 1 && rows[0].state_desc == 'ONLINE' && !rows[0].is_in_standby"
    refuse: Start this again without use_recovered_copy, so that the remaining log backups are applied
  # An aborted failover may already have removed log shipping, so the run continues on failure.
  - name: Check that the backup mgc is a log shipping secondary that can apply more logs
    when: applies_logs
    on: new.database
    on_failure: continue
    sql.query:
      sql: SELECT d.state_desc, d.is_in_standby FROM sys.databases d JOIN msdb.dbo.log_shipping_secondary_databases s ON s.secondary_database = d.name WHERE d.name = @P1
      params: ["${mgc}"]
      expect: "size(rows) == 1 && (rows[0].state_desc == 'RESTORING' || rows[0].is_in_standby)"
  - { include: read_shipping, with: { copy: backup mgc } }
  - include: query_mgccomp
    on: new.database
    with: { title: "Read the state of the compliance database mgccomp, which is not failed over", register: compliance }
steps:
  # Before any change, test the shell, store and names that are needed after the point of no return.
  - name: Check that the Management Shell responds and the store lists the pool
    on: new.tools
    exec.powershell:
      run: "${get_pool_state}"
      get: "${get_pool_state}"
      expect: "result.PoolState in ['Normal', 'FailedOver']"
  - { include: read_topology, on: new.tools, with: { expect: result != null } }
  - hook: before_stop
  - name: Copy any uncopied backup files from the backup share
    when: applies_logs
    on: new.database
    mssql.log_shipping.copy:
      source: "${vars.share}"
      destination: "${host.vars.received}"
      source_may_be_down: true
    register: copied
    timeout: 1h
  - name: Confirm the loss of uncopied backups because the share is down
    when: "copied != null && copied.source_down != null"
    confirm: "The backup share ${vars.share} cannot be read, so the backups that were not copied are lost: see the previous step. Continue without them?"
  # No undo: log shipping cannot be set up on a recovered database.
  - name: Remove log shipping from the recovered mgc
    when: input.use_recovered_copy
    on: new.database
    mssql.log_shipping.remove: {}
  - { include: remove_shipping, when: applies_logs, with: { copy: backup mgc } }
  # The log chain is verified before the first RESTORE, so a missing file fails the step with nothing restored.
  - name: Apply any unapplied log backups, in sequence
    when: applies_logs
    on: new.database
    mssql.log_shipping.apply: { directory: "${host.vars.received}" }
    register: applied
    timeout: 4h
  - name: Close all connections to mgc
    on: new.database
    mssql.kill_connections: {}

  # No further log can be applied after this point. Only a failback or a rejoin reverses it.
  - role.transfer: { because: "log shipping from its mgc has stopped" }
  - name: Bring the backup mgc online
    on: new.database
    mssql.log_shipping.recover: {}
    timeout: 1h
  - { include: lift_fence, when: input.use_recovered_copy, with: { member: "${new_member}" } }

  # Normal only when the backup data centre is lost while it has the primary role.
  - include: set_pool_state
    on: new.tools
    with:
      title: Fail the pool over to the backup mgc
      pool_state: "${topology != null && has(topology.PersistentChatDatabase) && topology.PersistentChatDatabase != null ? new_member.pool_state : 'FailedOver'}"
  - { include: activate_servers, with: { primary: new primary } }
  - include: query_mgccomp
    on: new.database
    with: { title: Verify that the compliance database mgccomp is unchanged, expect: "rows == ${compliance.rows}" }

  # The outage is over. This creates a new mirror inside the backup data centre; the old primary's mirror is not used.
  - { include: install_mirror, with: { primary: new primary } }
