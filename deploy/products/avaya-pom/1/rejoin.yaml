# "stop" and "resume-data-movement" in one run, under the conditions of a switchover. Lost databases are restored first, while
# POM still runs: they move no data until they are joined.
runbook: rejoin
description: Make a secondary a standby again; POM is down until its databases are synchronized
on_failure: rollback
window: maintenance
inputs:
  member: { type: member, required: true, description: the member to rejoin }
  label: { type: string, default: rejoin, description: prefix of the backup file names }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
defaults:
  mssql.ag.*: { replicas: "${vars.replicas}" }
prechecks:
  - include: check_rejoin
  - include: check_needs
  - include: check_idle
steps:
  - include: restore_lost
  - include: stop_pom
  # POM must not run while a replica is still catching up.
  - { include: resume_member, with: { undo: { mssql.ag.suspend: { replicas: "${vars.replicas}" } } } }
  # The primary's agent waits, so that the loss of the member ends the wait and POM is started again.
  - name: Wait until the databases are synchronized
    on: old.database
    timeout: 4h
    mssql.ag.synchronized:
      connection: ${input.member.database.vars.connection}
      # Replicas in another data centre are asynchronous.
      state: "${input.member.site == old.site ? 'synchronized' : 'synchronizing'}"
      wait: true
  - { name: Mark the member as a healthy standby, role.rejoined: { member: "${input.member}" } }
  - { include: start_pom, on_failure: halt }
