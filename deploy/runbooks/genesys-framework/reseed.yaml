# Genesys Framework: "If databases are lost, complete the procedure Configuration of MS SQL Replication Processes".
# Recreates the secondary node's databases from the primary. The availability group and the primary keep running.
runbook: reseed
description: Recreate lost databases at the secondary node from the primary
inputs:
  databases: { type: list, default: [], description: "databases to reseed; all if empty" }
  label: { type: string, default: reseed, description: "prefix of the backup file names" }
prechecks:
  - name: Check that the databases are online at the Primary node
    on: old.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: primary
      expect: "size(replicas[primary].databases) > 0 && replicas[primary].databases.all(d, replicas[primary].databases[d].state == 'ONLINE')"
  # Backup files are never overwritten, so each run needs its own names.
  - name: Read the time for the backup file names
    on: old.database
    sql.query:
      connection: "${host.vars.connection}"
      sql: select replace(replace(left(convert(varchar(23), getutcdate(), 126), 19), '-', ''), ':', '') as utc
    register: clock
steps:
  - name: Ask the operator to start MS SQL Server at the secondary node
    when: vars.managers.sql == 'person'
    confirm: Start MS SQL Server at the secondary node if it is not running
  - name: Start MS SQL Server at the secondary node
    when: vars.managers.sql != 'person'
    on: others.database
    service.start:
      name: "${vars.services.sql}"
      manager: "${vars.managers.sql}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.sql}" } }, within: 10m }
    timeout: 11m
  - name: Remove ${item} from the availability group at the secondary node
    on: others.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.ag.leave: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], database: "${item}" }
  - name: Back up ${item} to the shared location for full synchronization
    on: old.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.backup: { connection: "${host.vars.connection}", database: "${item}", path: "${vars.share}${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}.bak", copy_only: true }
  - name: Back up the transaction log of ${item} at the Primary node
    on: old.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.backup: { connection: "${host.vars.connection}", database: "${item}", kind: log, path: "${vars.share}${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}.trn", copy_only: true }
  - name: Restore ${item} without recovery at the secondary node
    overwrites_data: true
    on: others.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.restore:
      connection: "${host.vars.connection}"
      database: "${item}"
      paths: ["${vars.share}${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}.bak", "${vars.share}${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}.trn"]
      replace: true
      # A primary that has recovered in the meantime is on another recovery fork. The join step shows whether the log
      # backup was needed.
      leave_out_unproven: true
  - name: Join ${item} to the availability group at the secondary node
    on: others.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.ag.join: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], database: "${item}" }
  - name: Wait until the databases at the secondary node are Synchronizing
    on: others.database
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], state: synchronizing, wait: true }
    timeout: 4h
  # No database is suspended now, so none has writes that the primary lacks.
  - name: Mark the secondary site as rejoined
    role.rejoined: { member: "${group.others[0].name}" }
