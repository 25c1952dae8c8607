# Genesys Framework: "If databases are lost, complete the procedure Configuration of MS SQL Replication Processes". The copies of
# the node that is not primary are made anew from the primary's; the group itself, and the primary, go on.
runbook: reseed
description: Make the databases of the secondary node anew from the primary's, where they are lost
inputs:
  databases: { type: list, default: [], description: "which; all of them where none is named" }
  label: { type: string, default: reseed, description: "prefix of the backup file names" }
prechecks:
  - name: The databases are open at the Primary node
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
  - name: A person sees to it that MS SQL Server runs at the secondary node
    when: vars.managers.sql == 'person'
    confirm: Start MS SQL Server at the node that is not primary, unless it runs
  - name: MS SQL Server runs at the secondary node
    when: vars.managers.sql != 'person'
    on: others.database
    service.start:
      name: "${vars.services.sql}"
      manager: "${vars.managers.sql}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.sql}" } }, within: 10m }
    timeout: 11m
  - name: What is left of ${item} at the secondary node leaves the availability group
    on: others.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.ag.leave: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], database: "${item}" }
  - name: Full synchronization of ${item}, a backup at the shared location
    on: old.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.backup: { connection: "${host.vars.connection}", database: "${item}", path: "${vars.share}${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}.bak", copy_only: true }
  - name: Take the log since then, of ${item}, at the Primary node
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
      # A primary that came up anew meanwhile is on another recovery fork; whether the log is needed, the join to the group says.
      leave_out_unproven: true
  - name: Join ${item} to the availability group at the secondary node
    on: others.database
    for: "${size(input.databases) > 0 ? input.databases : vars.databases}"
    mssql.ag.join: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], database: "${item}" }
  - name: Wait until the databases at the secondary node are Synchronizing
    on: others.database
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], state: synchronizing, wait: true }
    timeout: 4h
  # No copy is suspended now, so none holds writes that the primary lacks.
  - name: Mark the secondary site as rejoined
    role.rejoined: { member: "${group.others[0].name}" }
