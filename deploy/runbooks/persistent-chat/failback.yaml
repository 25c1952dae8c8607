# Lync Server 2013 / Skype for Business Server 2015: fails back from the backup data centre to the recovered one, and
# restores log shipping. No data is lost: the tail of the backup mgc's log is backed up after the last connection
# closes, and the returning site's mgc is backed up before it is replaced. Slow steps run before the active servers are
# cleared or after they are set again.
runbook: failback
description: Fail mgc back to the original data centre and restore log shipping to the backup data centre
kind: planned
on_failure: rollback
inputs:
  active_servers: { type: list, description: "the servers to make active; by default all servers of the returning site" }
  attempt: { type: integer, default: 1, description: "part of the backup file names; use a new number after an aborted or rolled-back attempt" }
  discard_old_database: { type: boolean, default: false, description: "replace the returning site's mgc without a backup of it; needs --accept-data-loss" }
vars:
  database: mgc
  compliance_database: mgccomp
  modules: [SkypeForBusiness]
  # Prefix of the pool's FQDN in its identity. The cmdlet reference uses "PersistentChatServer:".
  pool_prefix: 'service:'
  chat_port: 5041
  # The instance name, such as RTC. Empty for the default instance.
  sql_instance: ''
  # Share for Install-CsMirrorDatabase, if the member does not set its own.
  mirror_share: ''
  near: {}
  every: 15m
  retention: 72h
  separator: '\'
require:
  - expect: "input.active_servers == null || size(input.active_servers) > 0"
    because: the list of active servers is empty
  - expect: "input.active_servers == null || input.active_servers.all(s, s in new.hosts.chat.map(h, h.name) || (new.site in vars.near && s in hosts && (hosts[s].member == null ? hosts[s].site : group.members[hosts[s].member].site) in vars.near[new.site]))"
    because: "all active servers must be in ${new.site}, where the primary database will be, or near it; the servers in ${new.site} are ${new.hosts.chat.map(h, h.name)}"
  - expect: "!('mirror' in new.hosts) || 'mirror_share' in new.vars || vars.mirror_share != ''"
    because: "creating the mirror in ${new.site} requires a share: set mirror_share under vars of member ${new.name}"
prechecks:
  - name: Check that the backup mgc is online
    on: old.database
    sql.query:
      connection: sql
      sql: SELECT state_desc FROM sys.databases WHERE name = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && rows[0].state_desc == 'ONLINE'"
  - name: Check that SQL Server is running at the returning site
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, is_in_standby, recovery_model_desc FROM sys.databases WHERE name IN (@P1, @P2)
      params: ["master", "${vars.database}"]
      # An instance that has just started recovers its databases first.
      expect: "size(rows) >= 1 && rows.all(row, row.state_desc != 'RECOVERING')"
      wait: true
    register: there
  - name: Check that Baton's login is sysadmin on both SQL Servers, as log shipping requires
    on: [old.database, new.database]
    sql.query: { connection: sql, sql: SELECT IS_SRVROLEMEMBER('sysadmin') AS sysadmin, expect: "rows[0].sysadmin == 1" }
    refuse: Add the login of the "sql" connection to the sysadmin role on that server
  # After a mere power failure the site comes back with its old mirroring, and a mirrored database cannot be restored
  # (error 3104).
  - name: Check that the old mgc is no longer mirrored
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT m.mirroring_role_desc, m.mirroring_partner_name FROM sys.database_mirroring m JOIN sys.databases d ON d.database_id = m.database_id WHERE d.name = @P1 AND m.mirroring_guid IS NOT NULL
      params: ["${vars.database}"]
      expect: size(rows) == 0
    refuse: "Run ALTER DATABASE ${vars.database} SET PARTNER OFF on ${new.database.name}, then start this again"
  # Only an open database can be backed up. One that is being restored has no writes of its own if it is a log shipping secondary, or if
  # an earlier attempt has saved or replaced it.
  - name: Check that the old mgc can be backed up
    when: "!input.discard_old_database"
    on: new.database
    sql.query:
      connection: sql
      sql: >-
        SELECT state_desc, is_in_standby,
        (SELECT COUNT(*) FROM msdb.dbo.log_shipping_secondary_databases WHERE secondary_database = @P1) AS is_secondary,
        (SELECT COUNT(*) FROM msdb.dbo.backupmediafamily WHERE physical_device_name LIKE @P2) AS earlier_backups
        FROM sys.databases WHERE name = @P1
      params: ["${vars.database}", "%failback-${group.epoch}-%.bak"]
      expect: "rows.all(row, row.state_desc == 'RESTORING' || row.is_in_standby ? row.is_secondary + row.earlier_backups > 0 : row.state_desc in ['ONLINE', 'RECOVERING'])"
    refuse: >-
      Bring ${vars.database} online on ${new.database.name}, then start this again. To replace it without a backup, and lose the writes
      that never reached ${old.site}, add -i discard_old_database=true --accept-data-loss=${group.name}
  - name: Check that no earlier attempt has used the backup names
    on: old.database
    sql.query:
      connection: sql
      sql: SELECT physical_device_name FROM msdb.dbo.backupmediafamily WHERE physical_device_name = @P1
      params: ["${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak"]
      expect: size(rows) == 0
    refuse: Backups are never overwritten. Start this again with -i attempt=${input.attempt + 1}
  - name: Check that any remaining log shipping uses the configured backup directory and share
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT backup_directory, backup_share FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1 AND (backup_directory <> @P2 OR backup_share <> @P3)
      params: ["${vars.database}", "${'backup_directory' in host.vars ? host.vars.backup_directory : vars.share}", "${vars.share}"]
      expect: size(rows) == 0
    refuse: "Put the existing paths in the group file (vars.share, and backup_directory of ${new.database.name}), or remove the old configuration with sp_delete_log_shipping_primary_database"
  - name: Check that SQL Server Agent is running at both sites for the log shipping jobs
    on: [old.database, new.database]
    sql.query:
      connection: sql
      sql: SELECT servicename, status_desc FROM sys.dm_server_services WHERE servicename LIKE 'SQL Server Agent%'
      expect: "rows.all(row, row.status_desc == 'Running')"
    refuse: Start the SQL Server Agent service on that server, then start this again
  - name: Read the state of the compliance databases, which do not move
    on: [old.database, new.database]
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1
      params: ["${vars.compliance_database}"]
      # An instance that has just started recovers its databases first.
      expect: "rows.all(row, row.state_desc != 'RECOVERING')"
      wait: true
    register: compliance
  - name: Confirm that the old mgc will be replaced
    confirm: "The mgc of ${new.site} is replaced by that of ${old.site}: data that only ${new.site} has ${input.discard_old_database ? 'is lost' : 'remains only in a backup on the share'}. Users are without Persistent Chat for the last log backup and its restore. The compliance databases ${vars.compliance_database} stay where they are."
  - name: Confirm that log shipping from the mirror will be set up manually
    when: "'mirror' in new.hosts"
    confirm: "Log shipping is set up only from ${new.database.name}. After this run, set it up from the mirror ${new.mirror.name} too, or it will stop at the first failover inside ${new.site}."
steps:
  # Check both sites: a site that was cut off may still have an outdated topology.
  - name: Check that the Management Shell responds and the pool is failed over
    on: [old.tools, new.tools]
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      get: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      expect: result.PoolState == 'FailedOver'

  # Users can still chat during this step.
  - name: Back up the backup site's mgc to the share
    on: old.database
    mssql.backup:
      connection: sql
      database: "${vars.database}"
      path: "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak"
    timeout: 4h
  # The job starts with its site. Its backups would break the chains of the saved copy and of the new mirror. Setting up log shipping
  # enables it again.
  - name: Disable the old mgc's log backup job
    on: new.database
    sql.exec:
      connection: sql
      statements:
        - sql: >-
            DECLARE @job uniqueidentifier;
            SET @job = (SELECT backup_job_id FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1);
            IF @job IS NOT NULL EXEC msdb.dbo.sp_update_job @job_id = @job, @enabled = 0
          params: ["${vars.database}"]
      repeatable: true
  # It has the only copy of the writes after the last shipped log backup.
  - name: Save the old mgc to the share
    when: "!input.discard_old_database && (there == null || there.rows.exists(d, d.name != 'master' && d.state_desc != 'RESTORING' && !d.is_in_standby))"
    on: new.database
    mssql.backup:
      connection: sql
      database: "${vars.database}"
      path: "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}-replaced.bak"
    timeout: 4h
  # Its chat servers may still write. No undo: reopening it would bring the split brain back.
  # A later failover ignores files named *.diverged; it would take this one for a log backup behind a gap.
  - name: Save the tail of the old mgc's log and close it
    when: "!input.discard_old_database && (there == null || there.rows.exists(d, d.name != 'master' && d.state_desc != 'RESTORING' && !d.is_in_standby && d.recovery_model_desc != 'SIMPLE'))"
    on: new.database
    mssql.backup:
      connection: sql
      database: "${vars.database}"
      path: "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}-replaced-tail.diverged"
      kind: tail
    timeout: 1h
  # A reinstalled server has no mgc.
  - name: Close all connections to the old mgc
    when: there == null || size(there.rows) > 1
    on: new.database
    mssql.kill_connections: { connection: sql, database: "${vars.database}" }
  - name: Restore the full backup over the old mgc without saving it
    when: input.discard_old_database
    overwrites_data: true
    on: new.database
    mssql.restore:
      connection: sql
      database: "${vars.database}"
      paths: ["${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak"]
      then: norecovery
      replace: true
    timeout: 4h
  - name: Restore the full backup at the returning site without recovery
    when: "!input.discard_old_database"
    overwrites_data: true
    saved_to: "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}-replaced.bak and -replaced-tail.diverged (or those of an earlier attempt)"
    on: new.database
    mssql.restore:
      connection: sql
      database: "${vars.database}"
      paths: ["${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak"]
      then: norecovery
      replace: true
    timeout: 4h
  - name: Remove mirroring from the backup site's ${item}
    when: "'mirror' in old.hosts"
    on: new.tools
    for: ["${vars.database}", "${vars.compliance_database}"]
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run:
        cmdlet: Uninstall-CsMirrorDatabase
        parameters: >-
          ${vars.sql_instance == ''
          ? {'DatabaseType': item == vars.database ? 'PersistentChat' : 'PersistentChatCompliance',
          'SqlServerFqdn': old.database.name, 'DropExistingDatabasesOnMirror': true, 'Confirm': false}
          : {'DatabaseType': item == vars.database ? 'PersistentChat' : 'PersistentChatCompliance',
          'SqlServerFqdn': old.database.name, 'DropExistingDatabasesOnMirror': true, 'Confirm': false,
          'SqlInstanceName': vars.sql_instance}}
      # Query all databases: Lync Server 2013 does not accept a Persistent Chat database type here.
      get: { cmdlet: Get-CsDatabaseMirrorState, parameters: { PoolFqdn: "${vars.pool}" } }
      expect: "('DatabaseName' in result ? [result] : result).all(d, d.DatabaseName != '${item}' || d.StateOnMirror == 'DatabaseInaccessibleOrMirroringNotEnabled')"
    timeout: 1h
  - together:
      # The cmdlet may have acted on the pool's other pair of servers, so query the instance itself.
      - name: Check that the backup site's databases are no longer mirrored (if they are, run ALTER DATABASE … SET PARTNER OFF)
        on: old.database
        # Users can still chat, and a retry avoids repeating the full backup and its restore.
        on_failure: halt
        sql.query:
          connection: sql
          sql: SELECT d.name, m.mirroring_partner_name FROM sys.database_mirroring m JOIN sys.databases d ON d.database_id = m.database_id WHERE d.name IN (@P1, @P2) AND m.mirroring_guid IS NOT NULL
          params: ["${vars.database}", "${vars.compliance_database}"]
          expect: size(rows) == 0
      # Another log backup would break the chain from the full backup, which would otherwise show only during the
      # outage.
      - name: Check that no other job has backed up the log since (if one has, stop it and rerun with -i attempt=2)
        on: old.database
        sql.query:
          connection: sql
          sql: SELECT later.backup_finish_date, later.user_name FROM msdb.dbo.backupset later JOIN msdb.dbo.backupset whole ON whole.database_name = later.database_name JOIN msdb.dbo.backupmediafamily media ON media.media_set_id = whole.media_set_id WHERE later.database_name = @P1 AND media.physical_device_name = @P2 AND later.type = 'L' AND later.is_copy_only = 0 AND later.last_lsn > whole.last_lsn
          params: ["${vars.database}", "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak"]
          expect: size(rows) == 0
      # The failover may have activated only some servers, and an abort reactivates the same ones.
      - name: Read the list of active servers
        on: old.tools
        on_failure: continue
        exec.powershell:
          shell: "${vars.shell}"
          modules: "${vars.modules}"
          run: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
          get: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
          expect: result != null
        register: active

  # Persistent Chat is down from here until the active servers are set. Some versions do not report the active servers,
  # and the cmdlet then runs anyway. Uses the backup site's shell, so that an abort can set them again even if the other
  # site is lost again.
  - name: Clear the active servers
    on: old.tools
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run: { cmdlet: Set-CsPersistentChatActiveServer, parameters: { ActiveServers: null, Confirm: false } }
      get: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
      expect: "result.ActiveServers == null || size(result.ActiveServers) == 0"
      repeatable: true
    undo:
      exec.powershell:
        shell: "${vars.shell}"
        modules: "${vars.modules}"
        run:
          cmdlet: Set-CsPersistentChatActiveServer
          parameters:
            ActiveServers: "${active != null && has(active.ActiveServers) && active.ActiveServers != null && size(active.ActiveServers) > 0 ? active.ActiveServers.map(a, string(a)) : old.hosts.chat.map(h, h.name)}"
            Confirm: false
        get: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
        expect: "${active != null && has(active.ActiveServers) && active.ActiveServers != null && size(active.ActiveServers) > 0 ? active.ActiveServers.map(a, string(a)) : old.hosts.chat.map(h, h.name)}.all(s, result.ActiveServers.exists(a, string(a).matches('(?i)^' + s + '$')))"
        repeatable: true
  # Not in the vendor's procedure: captures the writes since the full backup began. Closes the sessions and leaves this
  # mgc in RESTORING, so that it accepts no more writes.
  - name: Back up the tail of the log, which blocks further writes
    on: old.database
    mssql.backup:
      connection: sql
      database: "${vars.database}"
      path: "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}-tail.bak"
      kind: tail
    timeout: 1h
    undo:
      mssql.log_shipping.recover: { connection: sql, database: "${vars.database}" }
  - name: Restore mgc at the returning site with replace and recovery
    on: new.database
    mssql.restore:
      connection: sql
      database: "${vars.database}"
      paths:
        - "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak"
        - "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}-tail.bak"
      then: recovery
      replace: true
    register: restored
    timeout: 4h
  - role.rejoined: { member: "${new.name}" }
  - role.transfer: { detach_old: true, because: "log shipping to this member is being set up" }
  # Set the pool state first: it determines which database the active servers open.
  - name: Bring the pool back to its normal state
    on: new.tools
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run:
        cmdlet: Set-CsPersistentChatState
        parameters: { Identity: "${vars.pool_prefix}${vars.pool}", PoolState: Normal, Confirm: false }
      get: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      expect: result.PoolState == 'Normal'
  # No Identity parameter: it would identify the single collection of active servers, never a pool.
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
  - name: Wait for the chat server at ${item} in the primary's data centre
    on: new.tools
    for: "${new.hosts.chat.map(h, h.address)}"
    wait.tcp: { host: "${item}", port: "${vars.chat_port}" }
    timeout: 5m

  # The outage is over. Create the mirror before log shipping, whose backups would break the log chain that the mirror
  # needs.
  - name: Mirror the primary inside its own data centre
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
  - name: Back up mgc for the new secondary
    on: new.database
    mssql.backup:
      connection: sql
      database: "${vars.database}"
      path: "${vars.share}${vars.separator}secondary-${group.epoch}-${input.attempt}.bak"
    timeout: 4h
  - name: Restore mgc on the secondary without recovery
    overwrites_data: true
    saved_to: "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak and -tail.bak"
    depends_on_earlier_steps: true
    on: old.database
    mssql.restore:
      connection: sql
      database: "${vars.database}"
      paths: ["${vars.share}${vars.separator}secondary-${group.epoch}-${input.attempt}.bak"]
      then: norecovery
      replace: true
    timeout: 4h
  - name: Set up log shipping on the primary
    on: new.database
    mssql.log_shipping.primary:
      connection: sql
      database: "${vars.database}"
      backup_directory: "${'backup_directory' in host.vars ? host.vars.backup_directory : vars.share}"
      backup_share: "${vars.share}"
      every: "${vars.every}"
      retention: "${vars.retention}"
      secondary_server: "${old.database.vars.instance}"
      secondary_database: "${vars.database}"
  - name: Set up log shipping on the secondary
    on: old.database
    mssql.log_shipping.secondary:
      connection: sql
      database: "${vars.database}"
      primary_server: "${new.database.vars.instance}"
      primary_database: "${vars.database}"
      source: "${vars.share}"
      destination: "${host.vars.received}"
      every: "${vars.every}"
      retention: "${vars.retention}"

  # Start the jobs now instead of waiting up to three periods for their schedules. If a schedule has just started a job,
  # starting it fails (error 22022), which is harmless.
  - name: Start the backup job
    on: new.database
    sql.exec:
      connection: sql
      statements:
        - { sql: "EXEC msdb.dbo.sp_start_job @job_name = @P1", params: ["LSBackup_${vars.database}"] }
      repeatable: true
    on_failure: continue
  - name: Wait for a log backup of the new primary
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT TOP (1) type, last_lsn FROM msdb.dbo.backupset WHERE database_name = @P1 ORDER BY backup_set_id DESC
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && rows[0].type == 'L'"
      wait: true
    register: shipped
    timeout: 30m
  - name: Start the copy job
    on: old.database
    sql.exec:
      connection: sql
      statements:
        - { sql: "EXEC msdb.dbo.sp_start_job @job_name = @P1", params: ["LSCopy_${new.database.vars.instance}_${vars.database}"] }
      repeatable: true
    on_failure: continue
  - name: Start the restore job
    on: old.database
    sql.exec:
      connection: sql
      statements:
        - { sql: "EXEC msdb.dbo.sp_start_job @job_name = @P1", params: ["LSRestore_${new.database.vars.instance}_${vars.database}"] }
      repeatable: true
    on_failure: continue
  # Also returns on a failed job, so that the next step can report it.
  - name: Wait for the copy and restore jobs
    on: old.database
    sql.query:
      connection: sql
      sql: >-
        SELECT last_restored_file AS detail FROM msdb.dbo.log_shipping_secondary_databases
        WHERE secondary_database = @P1 AND last_restored_file IS NOT NULL
        UNION ALL SELECT h.message AS detail FROM msdb.dbo.log_shipping_monitor_history_detail h
        JOIN msdb.dbo.log_shipping_secondary_databases s ON s.secondary_id = h.agent_id
        WHERE s.secondary_database = @P1 AND h.session_status = 3
      params: ["${vars.database}"]
      expect: size(rows) > 0
      wait: true
    timeout: 50m
  - name: Verify that the secondary has restored a new log backup
    on: old.database
    sql.query:
      connection: sql
      sql: >-
        SELECT last_restored_file,
        (SELECT TOP (1) h.message FROM msdb.dbo.log_shipping_monitor_history_detail h
        WHERE h.agent_id = s.secondary_id AND h.session_status = 3 ORDER BY h.log_time_utc DESC) AS last_job_error
        FROM msdb.dbo.log_shipping_secondary_databases s WHERE secondary_database = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && rows[0].last_restored_file != null"
  - name: Verify that the compliance databases mgccomp are unchanged
    on: [old.database, new.database]
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1
      params: ["${vars.compliance_database}"]
      expect: "rows == ${compliance[host.name].rows}"
      # An instance that has just started recovers its databases first.
      wait: true
  - role.rejoined: { member: "${old.name}" }
