# "stop" and "resume-data-movement" in one run, under the conditions of a switchover. Lost databases are restored first, while
# POM still runs: they move no data until they are joined.
runbook: rejoin
description: Make a secondary a standby again; POM is down until its databases are synchronized
on_failure: rollback
window: maintenance
inputs: { member: { type: member, required: true, description: the member to rejoin } }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
let:
  instance: ${input.member.database.vars.instance}
  damaged: "['SUSPECT', 'EMERGENCY', 'OFFLINE']"
  copies: ${before.replicas[instance].databases}
  restorable: "${vars.share == null || vars.databases == null ? [] : vars.databases}"
  is_lost: ${!(item in copies) || copies[item].state in ['SUSPECT', 'EMERGENCY', 'OFFLINE']}
  backup: ${vars.share}rejoin-${group.epoch}-${clock.rows[0].utc}-${item}
defaults:
  mssql.*: { connection: "${host.vars.connection}" }
  mssql.ag.*: { replicas: "${vars.replicas}" }
  sql.query: { connection: "${host.vars.connection}" }
blocks:
  restore:
    steps:
      - { name: "Remove ${item} from the availability group on the member", mssql.ag.leave: { database: "${item}" } }
      - { name: "Back up ${item} on the primary", on: old.database, mssql.backup: { database: "${item}", path: "${backup}.bak", copy_only: true } }
      - { name: "Back up the log of ${item} on the primary", on: old.database, mssql.backup: { database: "${item}", kind: log, path: "${backup}.trn", copy_only: true } }
      - name: Restore ${item} on the member without recovery
        overwrites_data: true
        mssql.restore: { database: "${item}", paths: ["${backup}.bak", "${backup}.trn"], replace: true, leave_out_unproven: true }
prechecks:
  - name: Check that the member is a secondary replica in SQL Server
    on: input.member.database
    mssql.ag.role: { is: secondary, wait: true }
    timeout: 1m
    register: before
  - name: Check that the member has an undamaged copy of every database
    when: size(restorable) == 0
    on: input.member.database
    mssql.ag.role:
      expect: replicas[primary].databases.all(d, d in replicas['${instance}'].databases && !(replicas['${instance}'].databases[d].state in ${damaged}))
    refuse: Set vars.share and vars.databases, so that this runbook can recreate it
  # Backup files are never overwritten, so each run needs its own names.
  - name: Read the time for the backup file names
    on: old.database
    sql.query: { sql: "select replace(replace(left(convert(varchar(23), getutcdate(), 126), 19), '-', ''), ':', '') as utc" }
    register: clock
  - include: check_idle
steps:
  - { include: restore, on: input.member.database, for: "${restorable}", when: is_lost }
  - include: stop_pom
  - { name: "Join ${item} to the availability group on the member", on: input.member.database, for: "${restorable}", when: is_lost, mssql.ag.join: { database: "${item}" } }
  # After a failover that was forced outside Baton, this rolls back the writes that the new primary never received.
  - name: Resume data movement of every database
    overwrites_data: true
    on: input.member.database
    mssql.ag.resume: {}
    # POM must not run while a replica is still catching up.
    undo: { mssql.ag.suspend: {} }
  - { name: Wait until the databases are synchronized, on: input.member.database, mssql.ag.synchronized: { state: "${caught_up_state}", wait: true }, timeout: 4h }
  - { name: Mark the member as a healthy standby, role.rejoined: { member: "${input.member}" } }
  - { include: start_pom, on_failure: halt }
