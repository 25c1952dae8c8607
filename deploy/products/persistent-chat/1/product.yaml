product: persistent-chat
version: 1
description: Persistent Chat of Lync Server 2013 and Skype for Business Server 2015
settings:
  pool: { required: true, description: the pool's FQDN }
  pool_prefix: { default: "service:", description: 'the prefix of the pool identity; the cmdlet reference uses "PersistentChatServer:"' }
  share: { required: true, description: the log backup share; every SQL Server and agent needs access }
  separator: { default: '\', description: the path separator of SQL Server }
  every: { default: 15m, description: the log shipping interval }
  retention: { default: 72h, description: how long log backups are kept }
  database: { default: mgc, description: the chat database }
  compliance_database: { default: mgccomp, description: the compliance database }
  sql_instance: { description: "the name of a named instance, such as RTC" }
  # The port must be static: before a failover, the coordinators check that it is closed.
  sql_port: { type: integer, default: 1433, description: the port of every SQL Server }
  windows_authentication: { type: boolean, default: false, description: "log in to SQL Server with each agent's own Windows account, without a secret" }
  chat_port: { type: integer, default: 5041, description: the chat server port }
  inactive_servers_listen: { since: 4, type: boolean, default: true, description: "whether a chat server that is not active accepts connections, so that Baton can check it" }
  shell: { default: 'C:\Windows\System32\WindowsPowerShell\v1.0\powershell.exe', description: the path of PowerShell }
  modules: { type: list, default: [SkypeForBusiness], description: "[Lync] for Lync Server 2013" }
  near: { map_of: { type: list }, description: "the sites with a low latency/high bandwidth connection to each site: { dallas: [austin] }" }
  default_mirror_share: { description: the mirror_share of members that set none }
  mirror_share: { on: members, default: "${vars.default_mirror_share}", description: "a share for Install-CsMirrorDatabase at this site, since the other may be lost" }
  instance: { on: database, required: true, description: the result of SELECT @@SERVERNAME }
  received: { on: database, required: true, description: the directory that the copy job writes to }
  backup_directory: { on: database, default: "${vars.share}", description: the directory that the backup job writes to }
defaults:
  sql.*: { connection: sql }
  mssql.*: { connection: sql, database: "${vars.database}" }
  mssql.log_shipping.*: { every: "${vars.every}", retention: "${vars.retention}" }
  exec.powershell: { shell: "${vars.shell}", modules: "${vars.modules}" }
  # A server keeps the settings that it last had in its new role. The first time, it takes those of the other server.
  mssql.log_shipping.primary:
    settings: >-
      ${has(of_primary.primary_settings) && of_primary.primary_settings != null ? of_primary.primary_settings
      : has(of_standby.primary_settings) ? of_standby.primary_settings : null}
connections:
  sql:
    kind: sqlserver
    host: "${host.name}"
    # The default port is left unset.
    port: "${vars.sql_port == 1433 ? null : vars.sql_port}"
    database: master
    user: baton
    password: "${secret('sql')}"
    tls: verify
    server_name: "${host.vars.instance}"
    cases:
      - { when: vars.windows_authentication, authentication: windows, user: null, password: null }
components:
  database:
    on: database
    every: 10s
    probe:
      sql:
        connection: sql
        sql: SELECT state_desc, is_in_standby, (${count_mirrors}) AS is_mirror FROM sys.databases d WHERE name = '${vars.database}'
        expect: >-
          size(rows) == 1 && (rows[0].state_desc == 'ONLINE' && !rows[0].is_in_standby || rows[0].is_mirror == 1
          || ${host.member != group.primary} && rows[0].state_desc in ['ONLINE', 'RESTORING'])
  # The chat servers need no agent. With "near", the active ones may be at another site.
  pool: { on: tools, every: 10s, serves_clients: "${size(vars.near) == 0}", probe: { any: "${chat_probes}" } }
  pool-servers: { when: vars.inactive_servers_listen, on: tools, every: 10s, probe: { all: "${chat_probes}" } }
samples:
  # The standby is lagging beyond SQL Server's restore_threshold, unless max_lag is set.
  log-shipping: { on: database, every: 30s, action: { mssql.log_shipping.state: {} } }
# Log shipping carries neither. A login with another SID has no access to the database.
alike:
  sql-logins:
    on: database
    only: tell
    ignore: ["##*", "NT AUTHORITY*", "NT SERVICE*"]
    action:
      sql.query:
        sql: SELECT name, CONVERT(varchar(170), sid, 2) AS sid FROM sys.server_principals WHERE type IN ('S', 'U', 'G') AND is_disabled = 0 AND sid <> SUSER_SID()
        rows_max: 1000
  sql-agent-jobs: { on: database, only: tell, ignore: ["LS*_*"], action: { sql.query: { sql: SELECT name FROM msdb.dbo.sysjobs, rows_max: 1000 } } }
runbooks:
  switchover: switchover.yaml
  failover: failover.yaml
  failback: failback.yaml
  rejoin: rejoin.yaml
  start: start.yaml
  adopt: adopt.yaml
  force: force.yaml
automatic: { manual_only: "the vendor's failover is designed to be a manual process" }
let:
  one_row: size(rows) == 1
  mgc: "${vars.database}"
  mgccomp: "${vars.compliance_database}"
  identity: "${vars.pool_prefix}${vars.pool}"
  new_servers: "${new.hosts.chat.map(h, h.name)}"
  no_servers_given: "${input.active_servers == null}"
  has_mirror: "${'mirror' in new.hosts}"
  servers_are_near: >-
    ${no_servers_given || input.active_servers.all(s, s in new_servers || (new.site in vars.near && s in hosts
    && (hosts[s].member == null ? hosts[s].site : group.members[hosts[s].member].site) in vars.near[new.site]))}
  require_servers: { expect: "${no_servers_given || size(input.active_servers) > 0}", because: the list of active servers is empty }
  require_near_servers:
    expect: "${servers_are_near}"
    because: "all active servers must be in ${new.site}, where the new primary database is, or near it; the servers in ${new.site} are ${new_servers}"
  require_mirror_share:
    expect: "${!has_mirror || new.vars.mirror_share != null}"
    because: "creating the mirror in ${new.site} requires a share: set mirror_share under vars of member ${new.name}"
  is_sysadmin: { sql: SELECT IS_SRVROLEMEMBER('sysadmin') AS sysadmin, expect: "rows[0].sysadmin == 1" }
  get_pool_state: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${identity}" } }
  get_service: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
  # Query all databases: Lync Server 2013 does not accept a Persistent Chat database type here.
  get_mirrors: { cmdlet: Get-CsDatabaseMirrorState, parameters: { PoolFqdn: "${vars.pool}" } }
  # Text for "expect".
  mirrors: "('DatabaseName' in result ? [result] : result)"
  all_are_active: all(s, result.ActiveServers.exists(a, string(a).matches('(?i)^' + s + '$')))
  servers_to_activate: "${no_servers_given ? new_servers : input.active_servers}"
  previous_servers: >-
    ${active != null && has(active.ActiveServers) && active.ActiveServers != null && size(active.ActiveServers) > 0
    ? active.ActiveServers.map(a, string(a)) : old.hosts.chat.map(h, h.name)}
  chat_probes: "${group.members[host.member].hosts.chat.map(h, {'tcp': {'host': h.address, 'port': vars.chat_port}})}"
  # 1 after a failover to the site's own mirror, for the database "d".
  count_mirrors: >-
    SELECT COUNT(*) FROM sys.database_mirroring m
    WHERE m.database_id = d.database_id AND m.mirroring_role_desc = 'MIRROR' AND m.mirroring_state_desc <> 'DISCONNECTED'
  secondary_tables: >-
    msdb.dbo.log_shipping_secondary_databases d JOIN msdb.dbo.log_shipping_secondary s ON s.secondary_id = d.secondary_id
    WHERE d.secondary_database = @P1
  # With a restore delay, the first restore comes only after that time.
  shipped_file: CASE WHEN d.restore_delay > 0 THEN s.last_copied_file ELSE d.last_restored_file END
  no_rows: size(rows) == 0
  start_primary: Start SQL Server on ${old.database.name} if it is down, and run "baton run ${group.name} start"
  pool_uses_primary: Check that the pool uses the primary's mgc (if not, run start or baton adopt)
  shipping_unknown: "${state == null || state.shipping == null}"
  database_type: "${item == mgc ? 'PersistentChat' : 'PersistentChatCompliance'}"
  backup_job: SELECT backup_job_id FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1
  set_backup_job: >-
    DECLARE @job uniqueidentifier;
    SET @job = (${backup_job});
    IF @job IS NOT NULL EXEC msdb.dbo.sp_update_job @job_id = @job, @enabled = @P2
  disable_backup_job: { statements: [{ sql: "${set_backup_job}", params: ["${mgc}", 0] }], repeatable: true }
  # These read the result of read_standby.
  standby_exists: "${there == null || size(there.rows) > 1}"
  standby_is_open: "${there == null || there.rows.exists(d, d.name != 'master' && d.state_desc != 'RESTORING' && !d.is_in_standby)}"
  # Reads the result of read_time.
  stamp: "${time.rows[0].stamp}"
  # The members, as parameters of the blocks. The pool is Normal on the topology's primary store, and FailedOver on its backup
  # store: see read_topology.
  old_member:
    name: "${old.name}"
    database: old.database
    tools: old.tools
    instance: "${old.database.vars.instance}"
    chat: "${old.hosts.chat}"
    pool_state: "${string(topology.PersistentChatDatabase).matches('(?i)(^|:)' + old.database.name + '$') ? 'Normal' : 'FailedOver'}"
  new_member:
    name: "${new.name}"
    database: new.database
    tools: new.tools
    instance: "${new.database.vars.instance}"
    chat: "${new.hosts.chat}"
    pool_state: "${string(topology.PersistentChatDatabase).matches('(?i)(^|:)' + new.database.name + '$') ? 'Normal' : 'FailedOver'}"
cases:
  - when: feature_level >= 10
    # A replaced site opens its mgc when it returns, and its chat servers may still be active.
    components:
      writes:
        on: database
        exclusive: true
        replaced_only: true
        probe:
          sql:
            connection: sql
            sql: SELECT name FROM sys.databases WHERE name = @P1 AND state_desc = 'ONLINE' AND is_read_only = 0
            params: ["${mgc}"]
            expect: ${one_row}
        stop: { mssql.log_shipping.fence: { replaced_at: "${host.replaced_at}" } }
    blocks:
      lift_fence:
        params: [member]
        steps:
          - { name: Make the primary's mgc writable if it was fenced, on: "${member.database}", mssql.log_shipping.recover: { read_write: true } }
blocks:
  lift_fence: { params: [member], steps: [] }
  read_settings:
    params: [primary, standby]
    steps:
      - { name: Read the log shipping settings of the future primary, on: "${primary}", mssql.log_shipping.state: {}, register: of_primary }
      - { name: Read the log shipping settings of the future secondary, on: "${standby}", mssql.log_shipping.state: {}, register: of_standby }
  add_secondary:
    params: [primary_server]
    steps:
      - name: Set up log shipping on the secondary
        independent: log-shipping
        mssql.log_shipping.secondary:
          primary_server: "${primary_server}"
          primary_database: "${mgc}"
          source: "${vars.share}"
          destination: "${host.vars.received}"
          settings: >-
            ${has(of_standby.secondary_settings) && of_standby.secondary_settings != null ? of_standby.secondary_settings
            : has(of_primary.secondary_settings) ? of_primary.secondary_settings : null}
  check_not_mirror:
    steps:
      - name: Check that the primary's mgc is not served by its mirror
        on: old.database
        sql.query: { sql: "SELECT (${count_mirrors}) AS is_mirror FROM sys.databases d WHERE name = @P1", params: ["${mgc}"], expect: "rows.all(row, row.is_mirror == 0)" }
        refuse: >-
          Fail the mirror back first, which loses no data:
          Invoke-CsDatabaseFailover -PoolFqdn ${vars.pool} -DatabaseType PersistentChat -NewPrincipal Primary
  check_new_servers:
    steps:
      - name: Check that the chat server at ${item} is running
        when: vars.inactive_servers_listen
        on: new.tools
        for: "${new.hosts.chat.filter(h, no_servers_given || h.name in input.active_servers).map(h, h.address)}"
        wait.tcp: { host: "${item}", port: "${vars.chat_port}" }
        timeout: 15s
        refuse: >-
          Start the Persistent Chat service there, or leave that server out with -i active_servers. If your inactive servers accept no
          connections, set vars.inactive_servers_listen to false
        guard: chat-servers
  # An instance that has just started recovers its databases first, so this waits.
  query_mgccomp:
    params: [title]
    optional: { expect: "rows.all(row, row.state_desc != 'RECOVERING')", register: null }
    steps:
      - name: "${title}"
        sql.query: { sql: "SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1", params: ["${mgccomp}"], expect: "${expect}", wait: true }
        register: "${register}"
  set_pool_state:
    params: [title, pool_state]
    steps:
      - name: "${title}"
        exec.powershell:
          run: { cmdlet: Set-CsPersistentChatState, parameters: { Identity: "${identity}", PoolState: "${pool_state}", Confirm: false } }
          get: "${get_pool_state}"
          expect: result.PoolState == '${pool_state}'
  activate_servers:
    params: [primary]
    optional: { member: "${new_member}", servers: "${servers_to_activate}", chosen: "${input.active_servers}" }
    steps:
      # No Identity parameter: it would identify the single collection of active servers, never a pool. Some versions do not
      # report the active servers, and the cmdlet then runs anyway.
      - name: Set the active servers
        on: "${member.tools}"
        exec.powershell:
          run: { cmdlet: Set-CsPersistentChatActiveServer, parameters: { ActiveServers: "${servers}", Confirm: false } }
          get: "${get_service}"
          expect: size(result.ActiveServers) == ${size(servers)} && ${servers}.${all_are_active}
          repeatable: true
      - name: Wait for the chat server at ${item} in the ${primary}'s data centre
        on: "${member.tools}"
        for: "${member.chat.filter(h, chosen == null || h.name in chosen).map(h, h.address)}"
        wait.tcp: { host: "${item}", port: "${vars.chat_port}" }
        timeout: 5m
      - hook: after_promote
  install_mirror:
    params: [primary]
    steps:
      - name: Mirror the ${primary} inside its own data centre
        when: has_mirror
        on: new.tools
        exec.powershell:
          run:
            cmdlet: Install-CsMirrorDatabase
            parameters: >-
              ${vars.sql_instance == null
              ? {'DatabaseType': 'PersistentChat', 'SqlServerFqdn': new.database.name, 'DropExistingDatabasesOnMirror': true,
              'FileShare': new.vars.mirror_share, 'Confirm': false}
              : {'DatabaseType': 'PersistentChat', 'SqlServerFqdn': new.database.name, 'DropExistingDatabasesOnMirror': true,
              'FileShare': new.vars.mirror_share, 'Confirm': false, 'SqlInstanceName': vars.sql_instance}}
          get: "${get_mirrors}"
          expect: "${mirrors}.exists(d, d.DatabaseName == '${mgc}' && d.StateOnPrimary == 'Principal' && d.StateOnMirror == 'Mirror')"
        timeout: 1h
        on_failure: continue
  serve:
    params: [member]
    steps:
      - { name: Bring the primary's mgc online, on: "${member.database}", mssql.log_shipping.recover: {} }
      - { include: lift_fence, with: { member: "${member}" } }
      - { include: set_pool_state, on: "${member.tools}", with: { title: Point the pool to the primary's mgc, pool_state: "${member.pool_state}" } }
      - { include: activate_servers, with: { primary: primary, member: "${member}", servers: "${member.chat.map(h, h.name)}", chosen: null } }
  check_databases_down:
    steps:
      - name: Check that the primary site's SQL Servers are down too (if one responds, Invoke-CsDatabaseFailover loses no data)
        coordinators.unreachable:
          tcp: "${(old.hosts.database + ('mirror' in old.hosts ? old.hosts.mirror : [])).map(h, h.address + ':' + string(vars.sql_port))}"
          from: 2
        guard: databases-answer
  confirm_front_end:
    steps:
      - name: Confirm that the Central Management store and Front End pool are failed over
        confirm: "Persistent Chat depends on a Front End pool and the Central Management store. Confirm that those in ${old.site} have been failed over: the store with Invoke-CsManagementServerFailover, then the pool with Invoke-CsPoolFailOver."
  check_online:
    params: [title]
    optional: { remedy: null }
    steps:
      - include: check_not_mirror
      - name: "${title}"
        sql.query:
          sql: SELECT state_desc FROM sys.databases WHERE name = @P1
          params: ["${mgc}"]
          expect: "size(rows) == 1 && rows[0].state_desc == 'ONLINE'"
        refuse: "${remedy}"
  read_standby:
    steps:
      - name: Check that SQL Server is running at the returning site
        sql.query:
          sql: SELECT name, state_desc, is_in_standby, recovery_model_desc FROM sys.databases WHERE name IN (@P1, @P2)
          params: ["master", "${mgc}"]
          # An instance that has just started recovers its databases first.
          expect: "size(rows) >= 1 && rows.all(row, row.state_desc != 'RECOVERING')"
          wait: true
        register: there
  check_sysadmin:
    steps:
      - name: Check that Baton's login is sysadmin on both SQL Servers, as log shipping requires
        sql.query: "${is_sysadmin}"
        refuse: Add the login of the "sql" connection to the sysadmin role on that server
  check_not_mirrored:
    params: [server]
    steps:
      # After a mere power failure the site comes back with its old mirroring, and a mirrored database cannot be restored
      # (error 3104).
      - name: Check that the old mgc is no longer mirrored
        sql.query:
          sql: SELECT m.mirroring_role_desc, m.mirroring_partner_name FROM sys.database_mirroring m JOIN sys.databases d ON d.database_id = m.database_id WHERE d.name = @P1 AND m.mirroring_guid IS NOT NULL
          params: ["${mgc}"]
          expect: ${no_rows}
        refuse: "Back up ${mgc} on the mirror if it has served, because only it has those writes. Run ALTER DATABASE ${mgc} SET PARTNER OFF on ${server}, then start this again"
  check_shipping_paths:
    params: [server]
    steps:
      - name: Check that any remaining log shipping uses the configured backup directory and share
        sql.query:
          sql: >-
            SELECT backup_directory, backup_share, backup_retention_period,
            CASE WHEN backup_directory <> @P2 OR backup_share <> @P3 THEN 1 ELSE 0 END AS differs
            FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1
          params: ["${mgc}", "${host.vars.backup_directory}", "${vars.share}"]
          expect: "rows.all(row, row.differs == 0)"
        register: configured
        refuse: "Put the existing paths in the group file (vars.share, and backup_directory of ${server}), or remove the old configuration with sp_delete_log_shipping_primary_database"
  check_sql_agent:
    steps:
      - name: Check that SQL Server Agent is running at both sites for the log shipping jobs
        sql.query:
          sql: SELECT servicename, status_desc FROM sys.dm_server_services WHERE servicename LIKE 'SQL Server Agent%'
          expect: "rows.all(row, row.status_desc == 'Running')"
        refuse: Start the SQL Server Agent service on that server, then start this again
  confirm_mirror_shipping:
    steps:
      - name: Confirm that log shipping from the mirror will be set up manually
        when: has_mirror
        confirm: "Log shipping is set up only from ${new.database.name}. After this run, set it up from the mirror ${new.mirror.name} too, or it will stop at the first failover inside ${new.site}."
  read_topology:
    optional:
      expect: >-
        ${group.members.map(name, group.members[name].database.name)}.all(server,
        [result.PersistentChatDatabase, result.BackupPersistentChatDatabase].exists(store, string(store).matches('(?i)(^|:)' + server + '$')))
    steps:
      - name: Read the pool's SQL Server stores from the topology, which must name the database hosts
        exec.powershell: { run: "${get_service}", get: "${get_service}", expect: "${expect}" }
        register: topology
  check_pool_state:
    params: [title, pool_state]
    steps:
      - name: "${title}"
        exec.powershell: { run: "${get_pool_state}", get: "${get_pool_state}", expect: "result.PoolState == '${pool_state}'" }
  # Backups are never overwritten, so their names contain a second in which no other backup has finished.
  read_time:
    params: [title]
    steps:
      - name: "${title}"
        sql.query:
          sql: >-
            SELECT REPLACE(REPLACE(REPLACE(CONVERT(varchar(19), GETUTCDATE(), 120), '-', ''), ':', ''), ' ', '') AS stamp,
            (SELECT COUNT(*) FROM msdb.dbo.backupset WHERE database_name = @P1 AND DATEDIFF(second, backup_finish_date, GETDATE()) = 0) AS taken
          params: ["${mgc}"]
          expect: rows[0].taken == 0
          wait: true
        register: time
  pause_backups:
    steps:
      - name: Disable the primary's log backup job
        on: old.database
        sql.exec: "${disable_backup_job}"
        undo: { sql.exec: { statements: [{ sql: "${set_backup_job}", params: ["${mgc}", 1] }], repeatable: true } }
  save_standby:
    params: [prefix]
    steps:
      # The job starts with its site. Its backups would break the chains of the saved copy and of the new mirror. Setting up log
      # shipping enables it again.
      - { name: Disable the old mgc's log backup job, sql.exec: "${disable_backup_job}" }
      # It has the only copy of the writes after the last shipped log backup.
      - name: Save the old mgc to the share
        when: "!input.discard_old_database && standby_is_open"
        mssql.backup: { path: "${prefix}-replaced.bak" }
      # Its chat servers may still write. No undo: reopening it would bring the split brain back.
      # A later failover ignores files named *.diverged; it would take this one for a log backup behind a gap.
      - name: Save the tail of the old mgc's log and close it
        when: "!input.discard_old_database && standby_is_open && (there == null || there.rows.exists(d, d.name != 'master' && d.recovery_model_desc != 'SIMPLE'))"
        mssql.backup: { path: "${prefix}-replaced-tail.diverged", kind: tail }
        timeout: 1h
  remove_mirroring:
    params: [owner, databases]
    steps:
      - name: Remove mirroring from the ${owner}'s ${item}
        when: "'mirror' in old.hosts"
        on: new.tools
        for: "${databases}"
        exec.powershell:
          run:
            cmdlet: Uninstall-CsMirrorDatabase
            parameters: >-
              ${vars.sql_instance == null
              ? {'DatabaseType': database_type, 'SqlServerFqdn': old.database.name, 'DropExistingDatabasesOnMirror': true, 'Confirm': false}
              : {'DatabaseType': database_type, 'SqlServerFqdn': old.database.name, 'DropExistingDatabasesOnMirror': true, 'Confirm': false,
              'SqlInstanceName': vars.sql_instance}}
          get: "${get_mirrors}"
          expect: "${mirrors}.all(d, d.DatabaseName != '${item}' || d.StateOnMirror == 'DatabaseInaccessibleOrMirroringNotEnabled')"
        timeout: 1h
  check_mirroring_removed:
    params: [subject, otherwise]
    optional: { also: "${mgc}" }
    steps:
      # The cmdlet may have acted on the pool's other pair of servers, so query the instance itself.
      - name: Check that the ${subject} no longer mirrored (${otherwise}, run ALTER DATABASE … SET PARTNER OFF)
        on: old.database
        # Users can still chat, and a retry avoids repeating the earlier steps.
        on_failure: halt
        sql.query:
          sql: SELECT d.name, m.mirroring_partner_name FROM sys.database_mirroring m JOIN sys.databases d ON d.database_id = m.database_id WHERE d.name IN (@P1, @P2) AND m.mirroring_guid IS NOT NULL
          params: ["${mgc}", "${also}"]
          expect: ${no_rows}
  read_active_servers:
    steps:
      # The failover may have activated only some servers, and an abort reactivates the same ones.
      - name: Read the list of active servers
        on: old.tools
        on_failure: continue
        exec.powershell:
          run: "${get_service}"
          get: "${get_service}"
          expect: result != null
        register: active
  clear_active_servers:
    steps:
      # Persistent Chat is down from here until the active servers are set. Uses the old primary's shell, so that an abort can
      # set them again even if the other site is lost again.
      - name: Clear the active servers
        on: old.tools
        exec.powershell:
          run: { cmdlet: Set-CsPersistentChatActiveServer, parameters: { ActiveServers: null, Confirm: false } }
          get: "${get_service}"
          expect: "result.ActiveServers == null || size(result.ActiveServers) == 0"
          repeatable: true
        undo:
          exec.powershell:
            run: { cmdlet: Set-CsPersistentChatActiveServer, parameters: { ActiveServers: "${previous_servers}", Confirm: false } }
            get: "${get_service}"
            expect: "${previous_servers}.${all_are_active}"
            repeatable: true
  read_shipping:
    params: [copy]
    steps:
      - name: Read the log shipping state of the ${copy}
        on: new.database
        mssql.log_shipping.state: {}
        register: state
        keep: log_shipping
  remove_shipping:
    params: [copy]
    steps:
      # Removal erases the configuration, so the directories and last file names are saved first.
      - name: Remove log shipping from the ${copy}
        on: new.database
        mssql.log_shipping.remove: {}
        register: shipping
        # Restore the previous configuration. Fall back to the group file if it is unknown.
        undo:
          mssql.log_shipping.secondary:
            primary_server: "${shipping_unknown ? old.database.vars.instance : state.shipping.primary_server}"
            primary_database: "${shipping_unknown ? mgc : state.shipping.primary_database}"
            source: "${shipping_unknown ? vars.share : state.shipping.source}"
            destination: "${shipping_unknown ? host.vars.received : state.shipping.destination}"
            retention: "${shipping_unknown || state.shipping.retention_minutes == null ? vars.retention : string(state.shipping.retention_minutes) + 'm'}"
  # If a schedule has just started the job, starting it fails (error 22022), which is harmless. A site may have renamed the job,
  # so "job" is a query for its id.
  start_job:
    params: [kind, job]
    steps:
      - name: Start the ${kind} job
        independent: log-shipping
        sql.exec:
          statements: [{ sql: "DECLARE @job uniqueidentifier; SET @job = (${job}); EXEC msdb.dbo.sp_start_job @job_id = @job", params: ["${mgc}"] }]
          repeatable: true
        on_failure: continue
  # Starts from a new full backup, because creating a mirror takes a log backup out of the chain. The steps form one sequence, so
  # that a rejoin settles those that an aborted move owes.
  set_up_shipping:
    params: [primary, standby, file]
    # Without "replace", only a restoring database that is behind the backup is overwritten, which loses nothing.
    optional: { has_database: null, replace: false, saved_to: null }
    steps:
      - name: Back up mgc for the new secondary
        independent: log-shipping
        on: "${primary.database}"
        mssql.backup: { path: "${file}" }
      - name: Remove any earlier log shipping from the secondary
        independent: log-shipping
        on: "${standby.database}"
        mssql.log_shipping.remove: {}
      - name: Close all connections to the secondary's mgc
        independent: log-shipping
        when: has_database
        on: "${standby.database}"
        mssql.kill_connections: {}
      - name: Restore mgc on the secondary without recovery
        independent: log-shipping
        overwrites_data: "${replace}"
        saved_to: "${saved_to}"
        depends_on_earlier_steps: true
        on: "${standby.database}"
        mssql.restore: { paths: ["${file}"], then: norecovery, replace: "${replace}" }
      - name: Set up log shipping on the primary
        independent: log-shipping
        on: "${primary.database}"
        mssql.log_shipping.primary:
          backup_directory: "${host.vars.backup_directory}"
          backup_share: "${vars.share}"
          secondary_server: "${standby.instance}"
          secondary_database: "${mgc}"
          retention: "${configured == null || size(configured.rows) == 0 ? vars.retention : string(configured.rows[0].backup_retention_period) + 'm'}"
      - { include: add_secondary, on: "${standby.database}", with: { primary_server: "${primary.instance}" } }
      # Start the jobs now instead of waiting up to three periods for their schedules.
      - { include: start_job, on: "${primary.database}", with: { kind: backup, job: "${backup_job}" } }
      - name: Wait for a log backup of the new primary
        independent: log-shipping
        on: "${primary.database}"
        sql.query:
          sql: SELECT TOP (1) type, last_lsn FROM msdb.dbo.backupset WHERE database_name = @P1 ORDER BY backup_set_id DESC
          params: ["${mgc}"]
          expect: "size(rows) == 1 && rows[0].type == 'L'"
          wait: true
        register: shipped
        timeout: 30m
      - { include: start_job, on: "${standby.database}", with: { kind: copy, job: "SELECT s.copy_job_id FROM ${secondary_tables}" } }
      - { include: start_job, on: "${standby.database}", with: { kind: restore, job: "SELECT s.restore_job_id FROM ${secondary_tables}" } }
      # Also returns on a failed job, so that the next step can report it.
      - name: Wait for the copy and restore jobs
        independent: log-shipping
        on: "${standby.database}"
        sql.query:
          sql: >-
            SELECT ${shipped_file} AS detail FROM ${secondary_tables} AND ${shipped_file} IS NOT NULL
            UNION ALL SELECT h.message AS detail FROM msdb.dbo.log_shipping_monitor_history_detail h
            JOIN msdb.dbo.log_shipping_secondary_databases s ON s.secondary_id = h.agent_id
            WHERE s.secondary_database = @P1 AND h.session_status = 3
          params: ["${mgc}"]
          expect: size(rows) > 0
          wait: true
        timeout: 50m
      - name: Verify that the secondary has restored a new log backup
        independent: log-shipping
        on: "${standby.database}"
        sql.query:
          sql: >-
            SELECT ${shipped_file} AS last_restored_file,
            (SELECT TOP (1) h.message FROM msdb.dbo.log_shipping_monitor_history_detail h
            WHERE h.agent_id = s.secondary_id AND h.session_status = 3 ORDER BY h.log_time_utc DESC) AS last_job_error
            FROM ${secondary_tables}
          params: ["${mgc}"]
          expect: "size(rows) == 1 && rows[0].last_restored_file != null"
      - { role.rejoined: { member: "${standby.name}" }, independent: log-shipping }
