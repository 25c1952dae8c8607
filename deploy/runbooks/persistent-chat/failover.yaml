# Lync Server 2013 / Skype for Business Server 2015, "To fail over Persistent Chat Server": the primary's data centre is lost,
# and the backup data centre's copy of mgc, kept by log shipping, becomes the primary.
runbook: failover
description: The backup data centre's mgc takes over from a data centre whose Persistent Chat services are gone
kind: forced
inputs:
  active_servers: { type: list, description: "the servers to make active; all of the new site without it" }
  use_recovered_copy: { type: boolean, default: false, description: "serve a backup mgc that was recovered by hand as it is, without applying any log backup" }
vars:
  database: mgc
  compliance_database: mgccomp
  modules: [SkypeForBusiness]
  # Before the pool's FQDN in its identity. The cmdlets' own pages have "PersistentChatServer:".
  pool_prefix: 'service:'
  chat_port: 5041
  sql_port: 1433
  # The instance's name, as in RTC; the default instance without one.
  sql_instance: ''
  # For Install-CsMirrorDatabase, where the member has none of its own.
  mirror_share: ''
  # Site → sites with a low latency/high bandwidth connection to it: { dallas: [austin] }.
  near: {}
  every: 15m
  retention: 72h
target:
  - expect: candidate.site != old.site
    because: "log shipping goes to another data centre; ${candidate.name} is in ${candidate.site}, as ${old.name} is. Inside a site the mirror takes over: Invoke-CsDatabaseFailover"
require:
  - expect: "input.active_servers == null || size(input.active_servers) > 0"
    because: the list of active servers is empty
  - expect: "input.active_servers == null || input.active_servers.all(s, s in new.hosts.chat.map(h, h.name) || (new.site in vars.near && s in hosts && (hosts[s].member == null ? hosts[s].site : group.members[hosts[s].member].site) in vars.near[new.site]))"
    because: "all active servers must be in ${new.site}, where the new primary database is, or near it; in ${new.site} are ${new.hosts.chat.map(h, h.name)}"
  - expect: "!('mirror' in new.hosts) || 'mirror_share' in new.vars || vars.mirror_share != ''"
    because: "the mirror in ${new.site} is made through a share, and none is named: put mirror_share under vars of member ${new.name}"
prechecks:
  - name: The Persistent Chat services of the primary's data centre are completely unavailable
    on: old.chat
    coordinators.unreachable: { tcp: ["${host.address}:${vars.chat_port}"], from: 2 }
    guard: services-answer
  - name: Its SQL Servers of mgc are down too (where one answers, Invoke-CsDatabaseFailover loses nothing)
    coordinators.unreachable:
      tcp: "${(old.hosts.database + ('mirror' in old.hosts ? old.hosts.mirror : [])).map(h, h.address + ':' + string(vars.sql_port))}"
      from: 2
    guard: databases-answer
  - name: A person knows that the compliance database mgccomp is not failed over
    confirm: "The compliance database ${vars.compliance_database} is NOT failed over: it is transient, and what its adapter has not processed stays in ${old.site}. The adapter's output is looked after."
  - name: A person has failed over what Persistent Chat needs
    confirm: "Users reach Persistent Chat through a Front End pool, and its state is in the Central Management store. What of them was in ${old.site} has been failed over: the store by Invoke-CsManagementServerFailover, then the pool by Invoke-CsPoolFailOver."
  # Its procedures take nobody else, and the first of them comes after the questions.
  - name: Baton's login is sysadmin on the backup's SQL Server, as log shipping wants it
    on: new.database
    sql.query: { connection: sql, sql: SELECT IS_SRVROLEMEMBER('sysadmin') AS sysadmin, expect: "rows[0].sysadmin == 1" }
    refuse: >-
      Start SQL Server on ${new.database.name}, or restart it if it hangs.
      If it responds, add the login of the connection sql to the role sysadmin there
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
  # The input leaves out the log backups, which would lose data on a copy that can still take them.
  - name: Check that the backup mgc is already recovered
    when: input.use_recovered_copy
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT state_desc, is_in_standby FROM sys.databases WHERE name = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && rows[0].state_desc == 'ONLINE' && !rows[0].is_in_standby"
    refuse: Start this again without use_recovered_copy, so that the remaining log backups are applied
  # An aborted failover may have removed it already: the run goes on.
  - name: The backup mgc is shipped to, and waits for more of its log
    when: "!input.use_recovered_copy"
    on: new.database
    on_failure: continue
    sql.query:
      connection: sql
      sql: SELECT d.state_desc, d.is_in_standby FROM sys.databases d JOIN msdb.dbo.log_shipping_secondary_databases s ON s.secondary_database = d.name WHERE d.name = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && (rows[0].state_desc == 'RESTORING' || rows[0].is_in_standby)"
  - name: See where the backup mgc stands
    on: new.database
    mssql.log_shipping.state: { connection: sql, database: "${vars.database}" }
    register: state
    keep: log_shipping
  - name: See how the compliance database mgccomp stands, which is not failed over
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
  # Before anything is changed, with the very shell, store and names that are needed after the point of no return.
  - name: The Management Shell answers, and the store knows the pool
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
  - name: A person has seen what is missing, because the share is down
    when: "copied != null && copied.source_down != null"
    confirm: "The backup share ${vars.share} cannot be read, so what was not copied is lost: see the step before. Go on without it?"
  # No undo: log shipping cannot be set up on a recovered database.
  - name: Remove log shipping from the recovered mgc
    when: input.use_recovered_copy
    on: new.database
    mssql.log_shipping.remove: { connection: sql, database: "${vars.database}" }
  # It erases what it knew: directories and last files are kept first.
  - name: Remove log shipping from the backup mgc
    when: "!input.use_recovered_copy"
    on: new.database
    mssql.log_shipping.remove: { connection: sql, database: "${vars.database}" }
    register: shipping
    # As it was, and by the group file only where that is not known.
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
  # The chain is proven before the first RESTORE: a missing file stops this with nothing restored.
  - name: Apply any unapplied log backups, in sequence
    when: "!input.use_recovered_copy"
    on: new.database
    mssql.log_shipping.apply: { connection: sql, database: "${vars.database}", directory: "${host.vars.received}" }
    register: applied
    timeout: 4h
  - name: End all connections to mgc
    on: new.database
    mssql.kill_connections: { connection: sql, database: "${vars.database}" }

  # From here on no further log can be applied: there is no way back but a failback.
  - role.transfer: { because: "its mgc is no longer shipped from; the way back is \"baton run ${group.name} failback\"" }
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
  # No identity: it would be that of the one collection of active servers, and is never a pool's. Some versions do not show
  # who is active: there it is set all the same.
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
  - name: The chat server at ${item} answers, of the new primary's data centre
    on: new.tools
    for: "${new.hosts.chat.map(h, h.address)}"
    wait.tcp: { host: "${item}", port: "${vars.chat_port}" }
    timeout: 5m
  - name: The compliance database mgccomp was not failed over and is as it was
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1
      params: ["${vars.compliance_database}"]
      expect: "rows == ${compliance.rows}"
      # An instance that has just started recovers its databases first.
      wait: true

  # Users are back. Not the mirror that the primary had: its own, inside the backup data centre.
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
      # Of all databases: Lync Server 2013 takes no type of Persistent Chat here.
      get: { cmdlet: Get-CsDatabaseMirrorState, parameters: { PoolFqdn: "${vars.pool}" } }
      expect: "('DatabaseName' in result ? [result] : result).exists(d, d.DatabaseName == '${vars.database}' && d.StateOnPrimary == 'Principal' && d.StateOnMirror == 'Mirror')"
    timeout: 1h
    on_failure: continue
