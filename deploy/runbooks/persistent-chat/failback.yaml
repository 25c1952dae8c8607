# Lync Server 2013 / Skype for Business Server 2015: back from the backup data centre to the one that was lost, and log shipping
# as it was. Nothing is lost: the last log of the backup's mgc is backed up after the last connection has ended, and the returning
# site's mgc is backed up before it is replaced. What takes long comes before the active servers are cleared, or after they are set again.
runbook: failback
description: mgc goes back to the data centre that was failed over from; log shipping goes to the backup data centre again
kind: planned
on_failure: rollback
inputs:
  active_servers: { type: list, description: "the servers to make active; all of the site that takes over again without it" }
  attempt: { type: integer, default: 1, description: "part of the backups' names: another number after an attempt that was aborted or rolled back" }
  discard_old_database: { type: boolean, default: false, description: "replace the returning site's mgc without a backup of it; needs --accept-data-loss" }
vars:
  database: mgc
  compliance_database: mgccomp
  modules: [SkypeForBusiness]
  # Before the pool's FQDN in its identity. The cmdlets' own pages have "PersistentChatServer:".
  pool_prefix: 'service:'
  chat_port: 5041
  # The instance's name, as in RTC; the default instance without one.
  sql_instance: ''
  # For Install-CsMirrorDatabase, where the member has none of its own.
  mirror_share: ''
  near: {}
  every: 15m
  retention: 72h
  separator: '\'
require:
  - expect: "input.active_servers == null || size(input.active_servers) > 0"
    because: the list of active servers is empty
  - expect: "input.active_servers == null || input.active_servers.all(s, s in new.hosts.chat.map(h, h.name) || (new.site in vars.near && s in hosts && (hosts[s].member == null ? hosts[s].site : group.members[hosts[s].member].site) in vars.near[new.site]))"
    because: "all active servers must be in ${new.site}, where the primary database will be, or near it; in ${new.site} are ${new.hosts.chat.map(h, h.name)}"
  - expect: "!('mirror' in new.hosts) || 'mirror_share' in new.vars || vars.mirror_share != ''"
    because: "the mirror in ${new.site} is made through a share, and none is named: put mirror_share under vars of member ${new.name}"
prechecks:
  - name: The backup's mgc is online
    on: old.database
    sql.query:
      connection: sql
      sql: SELECT state_desc FROM sys.databases WHERE name = @P1
      params: ["${vars.database}"]
      expect: "size(rows) == 1 && rows[0].state_desc == 'ONLINE'"
  - name: SQL Server runs again where mgc goes back to
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, is_in_standby, recovery_model_desc FROM sys.databases WHERE name IN (@P1, @P2)
      params: ["master", "${vars.database}"]
      # An instance that has just started recovers its databases first.
      expect: "size(rows) >= 1 && rows.all(row, row.state_desc != 'RECOVERING')"
      wait: true
    register: there
  - name: Baton's login is sysadmin on both SQL Servers, as log shipping wants it
    on: [old.database, new.database]
    sql.query: { connection: sql, sql: SELECT IS_SRVROLEMEMBER('sysadmin') AS sysadmin, expect: "rows[0].sysadmin == 1" }
    refuse: Add the login of the connection sql to the role sysadmin there
  # A site that only lost its power comes back with its old mirroring, and a mirrored database cannot be restored (3104).
  - name: The mgc that is replaced is not mirrored any more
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
  - name: Log shipping that is left there writes where it will be set up to write
    on: new.database
    sql.query:
      connection: sql
      sql: SELECT backup_directory, backup_share FROM msdb.dbo.log_shipping_primary_databases WHERE primary_database = @P1 AND (backup_directory <> @P2 OR backup_share <> @P3)
      params: ["${vars.database}", "${'backup_directory' in host.vars ? host.vars.backup_directory : vars.share}", "${vars.share}"]
      expect: size(rows) == 0
    refuse: "Put what is there into the group file (vars.share, and backup_directory of ${new.database.name}), or remove it there with sp_delete_log_shipping_primary_database"
  - name: SQL Server Agent runs on both sides, for the jobs of log shipping
    on: [old.database, new.database]
    sql.query:
      connection: sql
      sql: SELECT servicename, status_desc FROM sys.dm_server_services WHERE servicename LIKE 'SQL Server Agent%'
      expect: "rows.all(row, row.status_desc == 'Running')"
    refuse: Start the service SQL Server Agent there, then start this again
  - name: See how the compliance databases stand, which do not move
    on: [old.database, new.database]
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1
      params: ["${vars.compliance_database}"]
      # An instance that has just started recovers its databases first.
      expect: "rows.all(row, row.state_desc != 'RECOVERING')"
      wait: true
    register: compliance
  - name: A person knows what is replaced
    confirm: "The mgc of ${new.site} is replaced by that of ${old.site}: whatever only ${new.site} has ${input.discard_old_database ? 'is lost' : 'remains only in a backup on the share'}. Users are without Persistent Chat for the last log backup and its restore. The compliance databases ${vars.compliance_database} stay where they are."
  - name: A person will set up log shipping from the mirror too
    when: "'mirror' in new.hosts"
    confirm: "Log shipping is set up from ${new.database.name} alone. When this run has ended, somebody sets it up from its mirror ${new.mirror.name} too, or it ends with the first failover inside ${new.site}."
steps:
  # On both sides: a site that was cut off may still have the topology of the day on which it was lost.
  - name: The Management Shell answers, and the pool is failed over
    on: [old.tools, new.tools]
    exec.powershell:
      shell: "${vars.shell}"
      modules: "${vars.modules}"
      run: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      get: { cmdlet: Get-CsPersistentChatState, parameters: { Identity: "${vars.pool_prefix}${vars.pool}" } }
      expect: result.PoolState == 'FailedOver'

  # While users chat.
  - name: Back up the backup's mgc to the share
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
  # A server that was installed anew has no mgc.
  - name: End all connections to the old mgc
    when: there == null || size(there.rows) > 1
    on: new.database
    mssql.kill_connections: { connection: sql, database: "${vars.database}" }
  - name: Restore it over the old mgc, which is not saved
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
  - name: Restore it where it goes back to, ready for the last of its log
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
  - name: Break the mirroring of the backup's ${item}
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
      # Of all databases: Lync Server 2013 takes no type of Persistent Chat here.
      get: { cmdlet: Get-CsDatabaseMirrorState, parameters: { PoolFqdn: "${vars.pool}" } }
      expect: "('DatabaseName' in result ? [result] : result).all(d, d.DatabaseName != '${item}' || d.StateOnMirror == 'DatabaseInaccessibleOrMirroringNotEnabled')"
    timeout: 1h
  - together:
      # The cmdlet may mean the pool's other pair of servers; the instance knows.
      - name: The backup's databases are not mirrored any more (else run ALTER DATABASE … SET PARTNER OFF there)
        on: old.database
        # Users still chat, and a retry saves repeating the full backup and its restore.
        on_failure: halt
        sql.query:
          connection: sql
          sql: SELECT d.name, m.mirroring_partner_name FROM sys.database_mirroring m JOIN sys.databases d ON d.database_id = m.database_id WHERE d.name IN (@P1, @P2) AND m.mirroring_guid IS NOT NULL
          params: ["${vars.database}", "${vars.compliance_database}"]
          expect: size(rows) == 0
      # The last log would not go on from the full backup, and users would be out when that is found.
      - name: Nobody else has backed up its log since (else stop that job, and begin again with -i attempt=2)
        on: old.database
        sql.query:
          connection: sql
          sql: SELECT later.backup_finish_date, later.user_name FROM msdb.dbo.backupset later JOIN msdb.dbo.backupset whole ON whole.database_name = later.database_name JOIN msdb.dbo.backupmediafamily media ON media.media_set_id = whole.media_set_id WHERE later.database_name = @P1 AND media.physical_device_name = @P2 AND later.type = 'L' AND later.is_copy_only = 0 AND later.last_lsn > whole.last_lsn
          params: ["${vars.database}", "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}.bak"]
          expect: size(rows) == 0
      # The failover may have chosen some of them, and an abort makes the same ones active again.
      - name: See which servers are active
        on: old.tools
        on_failure: continue
        exec.powershell:
          shell: "${vars.shell}"
          modules: "${vars.modules}"
          run: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
          get: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
          expect: result != null
        register: active

  # Users are without Persistent Chat from here until the active servers are set. Some versions do not show who is active: there it
  # is done all the same. By the backup's shell: an abort must set them again, also if the other site is lost once more.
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
  # Beyond the page: what was written since the backup began. It ends the sessions, and leaves this mgc restoring: nobody can write any more.
  - name: Back up the last of its log, after which nobody can write to it
    on: old.database
    mssql.backup:
      connection: sql
      database: "${vars.database}"
      path: "${vars.share}${vars.separator}failback-${group.epoch}-${input.attempt}-tail.bak"
      kind: tail
    timeout: 1h
    undo:
      mssql.log_shipping.recover: { connection: sql, database: "${vars.database}" }
  - name: Restore it where it goes back to, with replace and recovery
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
  - role.transfer: { detach_old: true, because: "log shipping to it is being set up" }
  # First the state: active servers open the database that it names.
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
  # No identity: it would be that of the one collection of active servers, and is never a pool's.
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
  - name: The chat server at ${item} answers, of the primary's data centre
    on: new.tools
    for: "${new.hosts.chat.map(h, h.address)}"
    wait.tcp: { host: "${item}", port: "${vars.chat_port}" }
    timeout: 5m

  # Users are back. The mirror comes before log shipping, whose backups would break the chain that it is made from.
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
      # Of all databases: Lync Server 2013 takes no type of Persistent Chat here.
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
  - name: Restore it on the secondary without recovery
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

  # The schedules would do the same within three periods; nobody wants to wait for them to see whether it works. A job that its schedule
  # has just started cannot be started (22022), and does the same.
  - name: Start the backup job
    on: new.database
    sql.exec:
      connection: sql
      statements:
        - { sql: "EXEC msdb.dbo.sp_start_job @job_name = @P1", params: ["LSBackup_${vars.database}"] }
      repeatable: true
    on_failure: continue
  - name: A log backup of the new primary was written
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
  # Ends at a failed job too, so that the next step can report it.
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
  - name: A fresh log has arrived at the secondary by log shipping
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
  - name: The compliance databases mgccomp did not move and are as they were
    on: [old.database, new.database]
    sql.query:
      connection: sql
      sql: SELECT name, state_desc, create_date FROM sys.databases WHERE name = @P1
      params: ["${vars.compliance_database}"]
      expect: "rows == ${compliance[host.name].rows}"
      # An instance that has just started recovers its databases first.
      wait: true
  - role.rejoined: { member: "${old.name}" }
