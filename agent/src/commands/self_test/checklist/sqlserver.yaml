# Checks for each SQL Server connection in the group, run from the hosts that query databases.
questions:
  - name: instance
    for: sqlservers
    ask:
      sql.query:
        connection: "${item}"
        sql: >-
          SELECT @@SERVERNAME AS name, CAST(SERVERPROPERTY('ProductVersion') AS nvarchar(128)) AS version,
          CAST(SERVERPROPERTY('Edition') AS nvarchar(128)) AS edition, CAST(SERVERPROPERTY('IsHadrEnabled') AS int) AS has_groups,
          IS_SRVROLEMEMBER('sysadmin') AS sysadmin, HAS_PERMS_BY_NAME(NULL, NULL, 'VIEW SERVER STATE') AS sees_states,
          HAS_PERMS_BY_NAME(NULL, NULL, 'VIEW ANY DEFINITION') AS sees_definitions,
          HAS_PERMS_BY_NAME(NULL, NULL, 'ALTER ANY AVAILABILITY GROUP') AS moves_groups
    good:
      - that: found.rows[0].version.matches('^(1[1-9]|[2-9][0-9])[.]')
        else: SQL Server is older than 2012 and does not support availability groups
      - that: found.rows[0].sees_states == 1 && found.rows[0].sees_definitions == 1
        else: "the login cannot read replica state: GRANT VIEW SERVER STATE and VIEW ANY DEFINITION to it"
  - name: databases
    for: sqlservers
    ask:
      sql.query:
        connection: "${item}"
        sql: SELECT name, state_desc, recovery_model_desc, user_access_desc, is_read_only, is_in_standby FROM sys.databases
  - name: availability groups
    for: sqlservers
    ask: { sql.query: { connection: "${item}", sql: SELECT * FROM sys.availability_groups } }
  - name: replicas
    for: sqlservers
    ask: { sql.query: { connection: "${item}", sql: SELECT * FROM sys.availability_replicas } }
  - name: states of replicas
    for: sqlservers
    ask: { sql.query: { connection: "${item}", sql: SELECT * FROM sys.dm_hadr_availability_replica_states } }
  - name: states of databases
    for: sqlservers
    ask: { sql.query: { connection: "${item}", sql: SELECT * FROM sys.dm_hadr_database_replica_states } }
  - name: quorum
    for: sqlservers
    ask: { sql.query: { connection: "${item}", sql: SELECT * FROM sys.dm_hadr_cluster } }
