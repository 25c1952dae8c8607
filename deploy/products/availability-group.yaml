# The steps that the products for SQL Server availability groups share. Each of them defines three names under "let":
# own_connection and all_replicas are connections, and restorable lists the databases that rejoin may recreate. Each also has the
# setting login_connections.
defaults:
  sql.query: { connection: "${own_connection}" }
  mssql.*: { connection: "${own_connection}" }
  # No "replicas" here: a step cannot remove a default, and the sample and several checks query one instance only.
  mssql.ag.*: { group: "${vars.ag}" }
# For "baton status", alerts, the check before a switchover and the data-loss estimate of a failover.
samples:
  ag: { on: database, every: 10s, action: { mssql.ag.sample: {} } }
# SQL Server replicates neither. A login with another SID has no access to the databases.
alike:
  sql-logins:
    on: database
    only: tell
    ignore: ["##*", "NT AUTHORITY*", "NT SERVICE*"]
    action:
      sql.query:
        sql: select name, convert(varchar(170), sid, 2) as sid from sys.server_principals where type in ('S', 'U', 'G') and is_disabled = 0 and sid <> suser_sid()
        rows_max: 1000
  sql-agent-jobs: { on: database, only: tell, action: { sql.query: { sql: select name from msdb.dbo.sysjobs, rows_max: 1000 } } }
let:
  one_row: size(rows) == 1
  no_rows: size(rows) == 0
  of_group: join sys.availability_replicas r on r.replica_id = d.replica_id join sys.availability_groups g on g.group_id = r.group_id where g.name = @P1
  # The databases "d" of this replica, if it is the primary.
  of_primary_replica: >-
    join sys.dm_hadr_availability_replica_states s on s.replica_id = d.replica_id ${of_group} and s.is_local = 1 and s.role_desc = 'PRIMARY'
  new_instance: ${new.database.vars.instance}
  password_hint: Give the login its current password on ${new_instance}, or correct the connection and its secret
  # Parts of the "expect" of mssql.ag.role.
  all_online: replicas[primary].databases.all(d, replicas[primary].databases[d].state == 'ONLINE')
  no_other_primary: replicas.all(r, r == primary || !has(replicas[r].role) || replicas[r].role != 'PRIMARY')
  is_damaged: replicas[r].databases[d].state in ['SUSPECT', 'EMERGENCY', 'OFFLINE']
  new_databases: replicas['${new_instance}'].databases
  member_databases: replicas['${input.member.database.vars.instance}'].databases
  # These read the result of check_rejoin. Agents of earlier releases do not report "lost".
  rejoining: ${before.replicas[input.member.database.vars.instance]}
  is_lost: >-
    ${has(rejoining.lost) ? item in rejoining.lost
    : !(item in rejoining.databases) || rejoining.databases[item].state in ['SUSPECT', 'EMERGENCY', 'OFFLINE', 'RECOVERY_PENDING']}
  # These read the result of read_clock.
  backup_name: ${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}
  full_backup: ${vars.share}${backup_name}.bak
  log_backup: ${vars.share}${backup_name}.trn
blocks:
  # Moving the role
  check_failover_right:
    steps:
      - name: Check that Baton's login may alter the availability group on both instances
        on: [old.database, new.database]
        unreachable: skip
        sql.query:
          sql: select has_perms_by_name(quotename(@P1), 'AVAILABILITY GROUP', 'ALTER') as allowed
          params: ["${vars.ag}"]
          expect: rows[0].allowed != 0
        refuse: Grant ALTER ANY AVAILABILITY GROUP to the login on that instance
  check_planned_failover:
    steps:
      - name: Check that the availability group supports failover without data loss
        on: old.database
        mssql.ag.role: { expect: cluster_type != 'EXTERNAL' }
        refuse: "Use a Windows cluster or CLUSTER_TYPE = NONE: with EXTERNAL, only Pacemaker can move the role"
  # An asynchronous primary has no synchronized secondary.
  check_no_required_secondary:
    optional: { unless: "false" }
    steps:
      - name: Check that commits will not wait for a secondary once ${new.database.name} is an asynchronous primary
        on: old.database
        mssql.ag.role:
          expect: >-
            ${unless} || replicas.all(r, r != primary || !has(replicas[r].required_synchronized_secondaries)
            || replicas[r].required_synchronized_secondaries == null || replicas[r].required_synchronized_secondaries == 0)
        refuse: Set REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT to 0 on ${old.database.name}
  # SQL Server does not replicate passwords, and their hashes are salted. Only logging in shows that the target has the current one.
  check_passwords:
    # Readiness checks would repeat a wrong password until the password policy locks the application's login.
    optional: { hint: null, holds: later }
    steps:
      - name: Check that the connection ${item} can log in at ${new.database.name}
        on: new.database
        for: ${vars.login_connections}
        sql.query:
          connection: ${item}
          sql: select case when @@servername = @P1 then 1 else 0 end as is_target
          params: ["${new_instance}"]
          expect: rows[0].is_target == 1
        refuse: ${hint}
        holds: ${holds}
  fail_over:
    steps:
      # Equivalent to the Failover wizard. SQL Server refuses it if data would be lost. The old primary's agent sends it, and
      # can undo it if the target's site is lost. The other agent then has nothing to do. If the old primary's site is lost,
      # skip its host, and the target's agent sends it.
      - name: Fail over to ${new.database.name}
        on: [old.database, new.database]
        parallel: 1
        timeout: 10m
        mssql.ag.failover: { connection: "${new.database.name}", replicas: "${all_replicas}" }
        # Fail back. Resume first, because the failover may have paused data movement to the old primary.
        undo:
          - mssql.ag.resume: { connection: "${old.database.name}", replicas: "${all_replicas}" }
          - mssql.ag.synchronized: { connection: "${old.database.name}", replicas: "${all_replicas}", wait: true }
          - mssql.ag.failover: { connection: "${old.database.name}", replicas: "${all_replicas}" }
      # Tolerate an unreachable old primary, or no member would have the role.
      - name: Check that ${new.database.name} is Primary and ${old.database.name} is Secondary
        on: new.database
        timeout: 2m
        mssql.ag.role:
          replicas: ${all_replicas}
          is: primary
          expect: replicas.all(r, r == primary || !has(replicas[r].role) || replicas[r].role == 'SECONDARY') && ${all_online}
          wait: true
  check_forced_failover:
    steps:
      - name: Check that SQL Server runs at ${new.database.name} and has joined databases
        on: new.database
        # Its agent may still be reconnecting after the loss of a coordinator.
        unreachable: skip
        timeout: 1m
        mssql.ag.role: { expect: "replicas.all(r, has(replicas[r].databases) && size(replicas[r].databases) > 0)", wait: true }
        refuse: Start SQL Server on ${new_instance}, or restart it if it hangs. If it has joined no database of ${vars.ag}, restore them from backups
        guard: sql-server
      # SQL Server cannot fail over to such a copy, which would otherwise show only after the old primary's services are stopped.
      - name: Check that ${new.database.name} has no damaged database
        on: new.database
        unreachable: skip
        mssql.ag.role:
          expect: replicas.all(r, !has(replicas[r].databases) || replicas[r].databases.all(d, !has(replicas[r].databases[d].state) || !(${is_damaged})))
        refuse: Remove the damaged database from ${vars.ag} on ${new_instance} first, with ALTER DATABASE … SET HADR OFF. The failover then proceeds without it
        guard: damaged-database
      # A secondary reports CONNECTED until its session timeout expires, so this step waits. The target may already be Primary
      # if an earlier run was aborted before the role transfer.
      - name: Check that ${old.database.name} is unreachable and the databases at ${new.database.name} are Not Synchronizing (if it still runs, stop its SQL Server)
        on: new.database
        holds: later
        timeout: 1m
        mssql.ag.role:
          replicas: ${all_replicas}
          expect: >-
            (primary == '${new_instance}' && ${no_other_primary})
            || (primary == null && replicas.all(r, !has(replicas[r].role) || replicas[r].role in ['SECONDARY', 'RESOLVING'])
            && has(${new_databases}) && size(${new_databases}) > 0
            && ${new_databases}.all(d, ${new_databases}[d].synchronization_state == 'NOT SYNCHRONIZING'))
          wait: true
        register: seen
      # Check before anything is stopped. Any replica that responds reports the cluster type, so the target is enough.
      - name: Check that SQL Server can move the role (under Pacemaker, promote ${new.database.name} with Pacemaker first)
        on: new.database
        mssql.ag.role: { replicas: "${all_replicas}", expect: "cluster_type != 'EXTERNAL' || primary == '${new_instance}'" }
      # SQL Server refuses the failover without quorum.
      - name: Check that the cluster has quorum at ${new.name} (if not, start it there with forced quorum first)
        when: seen.cluster_type == 'WSFC'
        on: new.database
        sql.query: { sql: select quorum_state_desc as quorum from sys.dm_hadr_cluster, expect: "${one_row}" }
  force_failover:
    steps:
      # Equivalent to the Failover wizard with potential data loss confirmed. The target accepts writes from here on.
      - name: Force a failover to ${new.database.name}, allowing data loss
        on: new.database
        timeout: 10m
        mssql.ag.force_failover: { replicas: "${all_replicas}", accept_data_loss: "${accepted_data_loss}" }
        register: forced
        keep: forced
      - name: Check that ${new.database.name} is the only Primary and every database is online
        on: new.database
        timeout: 2m
        mssql.ag.role: { replicas: "${all_replicas}", is: primary, expect: "${no_other_primary} && ${all_online}", wait: true }

  # Recreating databases on a secondary
  # Backup files are never overwritten, so each run needs its own names.
  read_clock:
    steps:
      - name: Read the time for the backup file names
        on: old.database
        sql.query: { sql: "select replace(replace(left(convert(varchar(23), getutcdate(), 126), 19), '-', ''), ':', '') as utc" }
        register: clock
  # ALTER ANY DATABASE does not imply the right to back up.
  check_backup_right:
    steps:
      - name: Check that Baton's login may back up ${item} (if not, add it to db_backupoperator in that database)
        on: old.database
        sql.query:
          sql: select has_perms_by_name(quotename(@P1), 'DATABASE', 'BACKUP DATABASE') * has_perms_by_name(quotename(@P1), 'DATABASE', 'BACKUP LOG') as allowed
          params: ["${item}"]
          expect: rows[0].allowed == 1
  check_can_restore:
    steps:
      - name: Check that Baton's login may restore databases at the secondary node (if not, add it to dbcreator)
        # To replace a database, the permissions of that role are not enough.
        sql.query:
          sql: select is_srvrolemember('dbcreator') + is_srvrolemember('sysadmin') + has_perms_by_name(null, null, 'CONTROL SERVER') as rights
          expect: rows[0].rights > 0
      - name: Read the certificates of the encrypted databases
        on: old.database
        sql.query:
          sql: >-
            select convert(varchar(64), k.encryptor_thumbprint, 2) as thumbprint from sys.dm_database_encryption_keys k
            join sys.databases d on d.database_id = k.database_id ${of_group} and k.encryptor_type = 'CERTIFICATE'
          params: ["${vars.ag}"]
        register: encryptors
      - name: Check that the secondary node has those certificates (if not, restore them there with their private keys)
        when: encryptors != null && size(encryptors.rows) > 0
        sql.query:
          sql: select convert(varchar(64), thumbprint, 2) as thumbprint from sys.certificates where pvt_key_encryption_type <> 'NA'
          expect: "${encryptors == null ? [] : encryptors.rows.map(row, row.thumbprint)}.all(needed, rows.exists(row, row.thumbprint == needed))"
  check_not_recovered:
    optional:
      refuse: It accepts writes there, which the restore would discard. Back it up, and then add --accept-data-loss
    steps:
      - name: Check that ${item} was not recovered by hand at the secondary node
        when: "!accepted_data_loss"
        sql.query:
          sql: select name from sys.databases where name = @P1 and state_desc = 'ONLINE' and replica_id is null
          params: ["${item}"]
          expect: ${no_rows}
        refuse: ${refuse}
  back_up_log:
    steps:
      - name: Back up the transaction log of ${item} at the Primary node
        on: old.database
        mssql.backup: { database: "${item}", kind: log, path: "${log_backup}", copy_only: true }
  # A scheduled log backup can run at any time after the full backup.
  apply_logs:
    steps:
      - name: Restore the log backups of ${item} that were taken since the full backup
        mssql.ag.apply_logs: { replicas: "${all_replicas}", database: "${item}" }
  restore_database:
    steps:
      - { name: "Remove ${item} from the availability group at the secondary node", mssql.ag.leave: { database: "${item}" } }
      - name: Back up ${item} to the shared location for full synchronization
        on: old.database
        mssql.backup: { database: "${item}", path: "${full_backup}", copy_only: true }
      - include: back_up_log
      # A primary that has recovered in the meantime is on another recovery fork, hence leave_out_unproven. The join step
      # shows whether the log backup was needed.
      - name: Restore ${item} without recovery at the secondary node
        overwrites_data: true
        mssql.restore: { database: "${item}", paths: ["${full_backup}"], replace: true, leave_out_unproven: true }
      - include: apply_logs
  join:
    steps:
      - name: Join ${item} to the availability group at the secondary node
        mssql.ag.join: { replicas: "${all_replicas}", database: "${item}" }
  wait_for_synchronizing:
    optional: { title: Wait until the databases at the secondary node are Synchronizing }
    steps:
      - { name: "${title}", mssql.ag.synchronized: { replicas: "${all_replicas}", state: synchronizing, wait: true } }

  # Rejoining input.member. Each check queries one instance, because without a cluster manager a returned primary is still primary.
  check_rejoin:
    steps:
      - { name: Check that the databases are online at the Primary node, on: old.database, mssql.ag.role: { is: primary, expect: "${all_online}" } }
      # A forced failover omits a database that its target had not joined. The former primary may have the only copy.
      - name: Check that the Primary node has joined every database
        on: old.database
        sql.query:
          sql: select d.database_name from sys.dm_hadr_database_replica_cluster_states d ${of_primary_replica} and d.is_database_joined = 0
          params: ["${vars.ag}"]
          expect: ${no_rows}
        refuse: >-
          On ${old.database.name}, run ALTER AVAILABILITY GROUP … REMOVE DATABASE. The former primary keeps its copy: recover it there with
          RESTORE DATABASE … WITH RECOVERY, copy it to ${old.database.name}, and add it again
        guard: unjoined-database
      - name: Check that the member's node is Secondary, or a former primary without a cluster
        on: input.member.database
        timeout: 2m
        mssql.ag.role:
          expect: >-
            replicas.all(r, has(replicas[r].role) && (replicas[r].role == 'SECONDARY' ? replicas[r].connected == true : cluster_type == 'NONE'))
          wait: true
        register: before
        refuse: >-
          Start SQL Server on ${input.member.database.name}, and let it reach the primary's endpoint. If it was reinstalled, join it to
          ${vars.ag} with ALTER AVAILABILITY GROUP … JOIN. If its replica was removed, first run ALTER AVAILABILITY GROUP … ADD REPLICA
          on ${old.database.name}
      - name: Check that every lost database of the member can be recreated
        on: input.member.database
        mssql.ag.role:
          expect: >-
            replicas.all(r, has(replicas[r].lost) ? replicas[r].lost.all(d, d in ${restorable})
            : ${size(restorable) > 0} || size(replicas[r].databases) > 0 && replicas[r].databases.all(d, !(${is_damaged})))
        refuse: Set vars.share, and list every database in vars.databases, so that this runbook can recreate it
      # A rejoin that has something else to repair must not wait for this.
      - name: Check that the availability group has every listed database
        on: input.member.database
        mssql.ag.role:
          expect: >-
            size(paused) > 0 || replicas.exists(r, replicas[r].role != 'SECONDARY' || !has(replicas[r].lost) || size(replicas[r].lost) > 0)
            || ${vars.databases == null ? [] : vars.databases}.all(n, n in ${member_databases} || ${member_databases}.exists(d, d.matches('(?i)^' + n + '$')))
        refuse: >-
          A rejoin adds no database. On ${old.database.name}, run ALTER AVAILABILITY GROUP … ADD DATABASE, or remove the database
          from vars.databases
        guard: database-outside-group
      - { include: check_not_recovered, on: input.member.database, for: "${restorable}" }
      - { include: check_backup_right, for: "${restorable}", when: is_lost }
      - { include: check_can_restore, on: input.member.database, when: "size(restorable) > 0 && (!has(rejoining.lost) || size(rejoining.lost) > 0)" }
      - include: read_clock
  demote:
    steps:
      - name: Make the former primary a secondary, which closes its sessions
        when: rejoining.role != 'SECONDARY'
        on: input.member.database
        mssql.ag.demote: { replicas: "${all_replicas}", primary: "${old.database.vars.instance}" }
  restore_lost:
    steps:
      - include: demote
      - { include: restore_database, on: input.member.database, for: "${restorable}", when: is_lost }
  resume_member:
    optional: { undo: null }
    steps:
      - { include: join, on: input.member.database, for: "${restorable}", when: is_lost }
      # This rolls back the writes that the primary never received. SQL Server cannot back up a suspended copy first.
      - name: Resume data movement of every database
        on: input.member.database
        overwrites_data: true
        mssql.ag.resume: { replicas: "${all_replicas}" }
        undo: ${undo}
  # The result replaces the failover's, so that a later run leaves the setting alone.
  require_secondaries:
    steps:
      - name: Make commits wait for secondaries again, as before the failover
        when: has(facts.forced) && has(facts.forced.required_synchronized_secondaries) && facts.forced.required_synchronized_secondaries != null
        mssql.ag.require_secondaries: { replicas: "${all_replicas}", count: "${facts.forced.required_synchronized_secondaries}" }
        keep: forced
# A replica stays primary when one of its databases is damaged.
components:
  databases:
    on: database
    every: 10s
    serves_clients: true
    probe:
      sql:
        connection: ${own_connection}
        sql: select d.name, d.state_desc from sys.databases d ${of_group} and d.state_desc <> 'ONLINE'
        params: ["${vars.ag}"]
        expect: ${no_rows}
  # The service is only degraded: the other databases keep serving, and RESTRICTED_USER admits a database's owners.
  # The name sorts after "databases", which would otherwise no longer be the default of objective.served_by.
  primary-databases:
    on: database
    every: 10s
    probe:
      sql:
        connection: ${own_connection}
        sql: >-
          select d.database_name, d.is_database_joined, b.user_access_desc, b.is_read_only from sys.dm_hadr_database_replica_cluster_states d
          left join sys.databases b on b.group_database_id = d.group_database_id ${of_primary_replica}
          and (d.is_database_joined = 0 or b.user_access_desc <> 'MULTI_USER' or b.is_read_only = 1)
        params: ["${vars.ag}"]
        expect: ${no_rows}
cases:
  - when: feature_level >= 10
    # Without a cluster manager, a replaced primary is still primary when it returns.
    components:
      writes:
        on: database
        exclusive: true
        replaced_only: true
        # A replica that does not respond takes some of this time.
        timeout: 20s
        probe:
          sql:
            connection: ${own_connection}
            sql: >-
              select d.role_desc from sys.dm_hadr_availability_replica_states d ${of_group} and d.is_local = 1 and d.role_desc = 'PRIMARY'
            params: ["${vars.ag}"]
            expect: ${one_row}
        stop: { mssql.ag.fence: { replicas: "${all_replicas}", primary: "${group.members[group.primary].database.vars.instance}" } }
