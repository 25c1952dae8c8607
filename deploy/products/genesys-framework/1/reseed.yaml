# "If databases are lost, complete the procedure Configuration of MS SQL Replication Processes". The availability group
# and the primary keep running.
runbook: reseed
description: Recreate lost databases at the secondary node from the primary
inputs:
  databases: { type: list, default: [], description: databases to reseed; all if empty }
  label: { type: string, default: reseed, description: prefix of the backup file names }
let:
  selected: "${size(input.databases) > 0 ? input.databases : vars.databases}"
defaults:
  mssql.ag.*: { replicas: "${vars.nodes}" }
prechecks:
  - name: Check that the databases are online at the Primary node
    on: old.database
    mssql.ag.role: { is: primary, expect: "size(replicas[primary].databases) > 0 && ${all_online}" }
  - include: read_clock
steps:
  - { include: start_sql_server, on: others.database, with: { node: the secondary node } }
  - name: Remove ${item} from the availability group at the secondary node
    on: others.database
    for: ${selected}
    mssql.ag.leave: { database: "${item}" }
  - name: Back up ${item} to the shared location for full synchronization
    on: old.database
    for: ${selected}
    mssql.backup: { database: "${item}", path: "${full_backup}", copy_only: true }
  - { include: back_up_log, for: "${selected}" }
  # A primary that has recovered in the meantime is on another recovery fork, hence leave_out_unproven. The join step
  # shows whether the log backup was needed.
  - name: Restore ${item} without recovery at the secondary node
    overwrites_data: true
    on: others.database
    for: ${selected}
    mssql.restore: { database: "${item}", paths: ["${full_backup}", "${log_backup}"], replace: true, leave_out_unproven: true }
  - { include: join, for: "${selected}" }
  - { include: wait_for_synchronizing, on: others.database, timeout: 4h }
  # No database is suspended now, so none has writes that the primary lacks.
  - { name: Mark the secondary site as rejoined, role.rejoined: { member: "${group.others[0].name}" } }
