# Lync Server 2013 / Skype for Business Server 2015, "To fail over Persistent Chat Server": the primary's data centre is lost,
# and the backup data centre's copy of mgc, kept by log shipping, becomes the primary.
runbook: failover
description: Fail over to the backup data centre's mgc after the primary's Persistent Chat services are lost
kind: forced
inputs:
  active_servers: { type: list, description: "the servers to make active; by default all servers of the new site" }
  use_recovered_copy: { type: boolean, default: false, description: "serve a backup mgc that was recovered by hand as it is, without applying any log backup" }
vars:
  database: mgc
  compliance_database: mgccomp
  modules: [SkypeForBusiness]
  # Prefix of the pool's FQDN in its identity. The cmdlet reference uses "PersistentChatServer:".
  pool_prefix: 'service:'
  chat_port: 5041
  sql_port: 1433
  # The instance name, such as RTC. Empty for the default instance.
  sql_instance: ''
  # Share for Install-CsMirrorDatabase, if the member does not set its own.
  mirror_share: ''
  # Site → sites with a low latency/high bandwidth connection to it: { dallas: [austin] }.
  near: {}
  every: 15m
  retention: 72h
target:
  - expect: candidate.site != old.site
    because: "log shipping goes to another data centre; ${candidate.name} is in ${candidate.site}, the same site as ${old.name}. To fail over to the mirror inside a site, use Invoke-CsDatabaseFailover"
require:
  - expect: "input.active_servers == null || size(input.active_servers) > 0"
    because: the list of active servers is empty
  - expect: "input.active_servers == null || input.active_servers.all(s, s in new.hosts.chat.map(h, h.name) || (new.site in vars.near && s in hosts && (hosts[s].member == null ? hosts[s].site : group.members[hosts[s].member].site) in vars.near[new.site]))"
    because: "all active servers must be in ${new.site}, where the new primary database is, or near it; the servers in ${new.site} are ${new.hosts.chat.map(h, h.name)}"
  - expect: "!('mirror' in new.hosts) || 'mirror_share' in new.vars || vars.mirror_share != ''"
    because: "creating the mirror in ${new.site} requires a share: set mirror_share under vars of member ${new.name}"
prechecks:
  - name: Check that the Persistent Chat services of the primary's data centre are completely unavailable
    on: old.chat
    coordinators.unreachable: { tcp: ["${host.address}:${vars.chat_port}"], from: 2 }
    guard: services-answer
  - name: Check that the primary site's SQL Servers are down too (if one responds, Invoke-CsDatabaseFailover loses no data)
    coordinators.unreachable:
      tcp: "${(old.hosts.database + ('mirror' in old.hosts ? old.hosts.mirror : [])).map(h, h.address + ':' + string(vars.sql_port))}"
      from: 2
    guard: databases-answer
  - name: Confirm that the compliance database mgccomp is not failed over
    confirm: "The compliance database ${vars.compliance_database} is NOT failed over: it is transient, and data that its adapter has not processed stays in ${old.site}. Confirm that the adapter's output is taken care of."
  - name: Confirm that the Central Management store and Front End pool are failed over
    confirm: "Persistent Chat depends on a Front End pool and the Central Management store. Confirm that those in ${old.site} have been failed over: the store with Invoke-CsManagementServerFailover, then the pool with Invoke-CsPoolFailOver."
  # The log shipping procedures require sysadmin, and the first of them runs only after the prompts.
  - name: Check that Baton's login is sysadmin on the backup SQL Server, as log shipping requires
    on: new.database
    sql.query: { connection: sql, sql: SELECT IS_SRVROLEMEMBER('sysadmin') AS sysadmin, expect: "rows[0].sysadmin == 1" }
    refuse: >-
      Start SQL Server on ${new.database.name}, or restart it if it hangs.
      If it responds, add the login of the "sql" connection to the sysadmin role on that server
  # After a disaster test, for example. Such a copy has no log backup left to apply, and so looks complete.
  - name: Check that the backup mgc was not recovered by hand
    when: "!input.use_recovered_copy"
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT state_desc, is_in_standby FROM sys.databases WHERE name = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && (rows[0].state_desc in ['RESTORING', 'RECOVERING'] || rows[0].is_in_standby)"
    refuse: >-
      Restore ${vars.database} on ${new.database.name} from a full backup WITH NORECOVERY, then start this again. To serve a recovered
      copy as it is, without the primary's later changes, add -i use_recovered_copy=true
  # use_recovered_copy skips the log backups, which would lose data on a copy that can still apply them.
  - name: Check that the backup mgc is already recovered
    when: input.use_recovered_copy
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT state_desc, is_in_standby FROM sys.databases WHERE name = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && rows[0].state_desc == 'ONLINE' && !rows[0].is_in_standby"
    refuse: Start this again without use_recovered_copy, so that the remaining log backups are applied
  # An aborted failover may already have removed log shipping, so the run continues on failure.
  - name: Check that the backup mgc is a log shipping secondary that can apply more logs
    when: "!input.use_recovered_copy"
    on: new.database
    on_failure: continue
    sql.query:
      connection: sql
      sql: SELECT d.state_desc, d.is_in_standby FROM sys.databases d JOIN msdb.dbo.log_shipping_secondary_databases s ON s.secondary_database = d.name WHERE d.name = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && (rows[0].state_desc == 'RESTORING' || rows[0].is_in_standby)"
  - name: Read the log shipping state of the backup mgc
    on: new.database
    mssql.log_shipping.state: { connection: sql, database: "${vars.database}" }
    register: state
    keep: log_shipping
  - name: Read the state of the compliance database mgccomp, which is not failed over
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1
      params: ["${vars.compliance_database}"]
      # An instance that has just started recovers its databases first.
      expect: "rows.all(row, row.state_desc != 'RECOVERING')"
      wait: true
    register: compliance
steps:
  # Before any change, test the shell, store and names that are needed after the point of no return.
  - name: Check that the Management Shell responds and the store lists the pool
    on: new.tools
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      get: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      expect: "result.PoolState in ['Normal', 'FailedOver']"
  - name: Copy any uncopied backup files from the backup share
    when: "!input.use_recovered_copy"
    on: new.database
    mssql.log_shipping.copy:
      connection: sql
      database: "${vars.database}"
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
    mssql.log_shipping.remove: { connection: sql, database: "${vars.database}" }
  # Removal erases the configuration, so the directories and last file names are saved first.
  - name: Remove log shipping from the backup mgc
    when: "!input.use_recovered_copy"
    on: new.database
    mssql.log_shipping.remove: { connection: sql, database: "${vars.database}" }
    register: shipping
    # Restore the previous configuration. Fall back to the group file if it is unknown.
    undo:
      mssql.log_shipping.secondary:
        connection: sql
        database: "${vars.database}"
        primary_server: "${state == null || state.shipping == null ? old.database.vars.instance : state.shipping.primary_server}"
        primary_database: "${state == null || state.shipping == null ? vars.database : state.shipping.primary_database}"
        source: "${state == null || state.shipping == null ? vars.share : state.shipping.source}"
        destination: "${state == null || state.shipping == null ? host.vars.received : state.shipping.destination}"
        every: "${vars.every}"
        retention: "${state == null || state.shipping == null || state.shipping.retention_minutes == null ? vars.retention : string(state.shipping.retention_minutes) + 'm'}"
  # The log chain is verified before the first RESTORE, so a missing file fails the step with nothing restored.
  - name: Apply any unapplied log backups, in sequence
    when: "!input.use_recovered_copy"
    on: new.database
    mssql.log_shipping.apply: { connection: sql, database: "${vars.database}", directory: "${host.vars.received}" }
    register: applied
    timeout: 4h
  - name: Close all connections to mgc
    on: new.database
    mssql.kill_connections: { connection: sql, database: "${vars.database}" }

  # No further log can be applied after this point. Only a failback reverses it.
  - role.transfer: { because: "log shipping from its mgc has stopped; to fail back, run \"baton run ${group.name} failback\"" }
  - name: Bring the backup mgc online
    on: new.database
    mssql.log_shipping.recover: { connection: sql, database: "${vars.database}" }
    timeout: 1h

  - name: Fail the pool over to the backup mgc
    on: new.tools
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run:
        cmdlet: Set-CsPersistentChatState
        parameters: { Identity: "${vars.pool_prefix}${vars.pool}", PoolState: FailedOver, Confirm: false }
      get: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      expect: result.PoolState == 'FailedOver'
  # No Identity parameter: it would identify the single collection of active servers, never a pool. Some versions do not
  # report the active servers, and the cmdlet then runs anyway.
  - name: Set the active servers
    on: new.tools
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run:
        cmdlet: Set-CsPersistentChatActiveServer
        parameters:
          ActiveServers: "${input.active_servers == null ? new.hosts.chat.map(h, h.name) : input.active_servers}"
          Confirm: false
      get: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
      expect: "size(result.ActiveServers) == ${input.active_servers == null ? size(new.hosts.chat) : size(input.active_servers)} && ${input.active_servers == null ? new.hosts.chat.map(h, h.name) : input.active_servers}.all(s, result.ActiveServers.exists(a, string(a).matches('(?i)^' + s + '$')))"
      repeatable: true
  - name: Wait for the chat server at ${item} in the new primary's data centre
    on: new.tools
    for: "${new.hosts.chat.map(h, h.address)}"
    wait.tcp: { host: "${item}", port: "${vars.chat_port}" }
    timeout: 5m
  - name: Verify that the compliance database mgccomp is unchanged
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1
      params: ["${vars.compliance_database}"]
      expect: "rows == ${compliance.rows}"
      # An instance that has just started recovers its databases first.
      wait: true

  # The outage is over. This creates a new mirror inside the backup data centre; the old primary's mirror is not used.
  - name: Mirror the new primary inside its own data centre
    when: "'mirror' in new.hosts"
    on: new.tools
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run:
        cmdlet: Install-CsMirrorDatabase
        parameters: >-
          ${vars.sql_instance == ''
          ? {'DatabaseType': 'PersistentChat', 'SqlServerFqdn': new.database.name, 'DropExistingDatabasesOnMirror': true,
          'FileShare': 'mirror_share' in new.vars ? new.vars.mirror_share : vars.mirror_share, 'Confirm': false}
          : {'DatabaseType': 'PersistentChat', 'SqlServerFqdn': new.database.name, 'DropExistingDatabasesOnMirror': true,
          'FileShare': 'mirror_share' in new.vars ? new.vars.mirror_share : vars.mirror_share, 'Confirm': false,
          'SqlInstanceName': vars.sql_instance}}
      # Query all databases: Lync Server 2013 does not accept a Persistent Chat database type here.
      get: { cmdlet: Get-CsDatabaseMirrorState, parameters: { PoolFqdn: "${vars.pool}" } }
      expect: "('DatabaseName' in result ? [result] : result).exists(d, d.DatabaseName == '${vars.database}' && d.StateOnPrimary == 'Principal' && d.StateOnMirror == 'Mirror')"
    timeout: 1h
    on_failure: continue
