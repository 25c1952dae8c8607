# Avaya POM, the note at the end of "Database failover within the same Data Center": the previous primary does not synchronize until
# its data movement is resumed, in maintenance hours, while POM is stopped.
runbook: resume-data-movement
description: Resume data movement on the previous primary, wait until it is synchronized, and start POM
kind: maintenance
window: maintenance
inputs:
  member: { type: string, required: true, description: "the member whose data movement is paused" }
  start_pom: { type: boolean, default: true, description: "start POM when the databases are synchronized" }
  give_up: { type: boolean, default: false, description: "if not synchronized after 45 minutes, pause data movement again and start POM" }
  resumed: { type: boolean, default: false, description: "data movement was already resumed: only check that the databases are synchronized, whether or not POM is running" }
vars:
  service: POM
  checks: {}
  processes: {}
require:
  - expect: input.member in group.members
    because: the group has no member ${input.member}
  - expect: input.member != group.primary
    because: ${input.member} is the primary; resume data movement on a secondary
prechecks:
  - name: Check that POM is stopped on every POM server
    when: '!input.resumed'
    on: [pom-primary, pom-aux]
    service.stopped: { name: "${vars.service}" }
    refuse: Stop POM with "baton run ${group.name} stop", then run this runbook again
    guard: pom-runs
  # An operator may have started a POM service individually. Retry, because POM's own scripts also match briefly.
  - name: Check that no POM process remains on any POM server
    when: '!input.resumed && size(vars.processes) > 0'
    on: [pom-primary, pom-aux]
    process.running:
      arguments_contain: "${has(vars.processes.arguments_contain) ? vars.processes.arguments_contain : null}"
      user: "${has(vars.processes.user) ? vars.processes.user : null}"
      running: false
    retry: { attempts: 10, delay: 3s }
  # The role may have been moved outside Baton. In that case, a switchover to this member corrects Baton's record.
  - name: Check that the member is a secondary replica in SQL Server
    on: "host:${group.members[input.member].database.name}"
    mssql.ag.role: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}", is: secondary, wait: true }
    timeout: 1m
    register: before
steps:
  # After a failover that was forced outside Baton, this rolls back the writes that the new primary never received.
  - name: Resume data movement of every database
    overwrites_data: true
    when: '!input.resumed'
    on: "host:${group.members[input.member].database.name}"
    mssql.ag.resume: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}" }
    # Suspend the databases that were paused before, or all of them if that is unknown.
    undo:
      mssql.ag.suspend:
        group: "${vars.ag}"
        connection: "${host.vars.connection}"
        replicas: "${vars.replicas}"
        databases: "${before == null ? [] : before.paused.filter(copy, copy.replica == host.vars.instance).map(copy, copy.database)}"
  - name: Wait until the databases are synchronized
    when: '!input.give_up'
    on: "host:${group.members[input.member].database.name}"
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}", wait: true }
    timeout: 4h
  # POM must not run while a replica is still catching up.
  - name: Wait until the databases are synchronized, for 45 minutes at most
    when: input.give_up
    on: "host:${group.members[input.member].database.name}"
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}", wait: true }
    timeout: 45m
    on_failure: continue
    register: caught_up
  # Skip an unreachable server: no data moves to it anyway.
  - name: Pause data movement to ${item} again after the timeout
    for: "${input.give_up ? [input.member] : []}"
    when: caught_up == null
    on: "host:${group.members[input.member].database.name}"
    unreachable: skip
    on_failure: continue
    mssql.ag.suspend: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}" }
  - name: Mark the member as a healthy standby
    when: '!input.give_up || caught_up != null'
    role.rejoined: { member: "${input.member}" }

  - name: Start the primary POM server and wait till all its services are in running status
    when: input.start_pom
    on: pom-primary
    service.start: { name: "${vars.service}", ready: { services: "${vars.primary_services}", within: 15m } }
    timeout: 20m
  - name: Start the auxiliary POM servers
    when: input.start_pom
    on: pom-aux
    service.start: { name: "${vars.service}", ready: { services: "${vars.aux_services}", within: 15m } }
    timeout: 20m
  - name: Check that all services are running on the primary POM server
    when: input.start_pom
    on: pom-primary
    service.running: { name: "${vars.service}", ready: { services: "${vars.primary_services}" } }
  - name: Check that all services are running on the auxiliary POM servers
    when: input.start_pom
    on: pom-aux
    service.running: { name: "${vars.service}", ready: { services: "${vars.aux_services}" } }
  - name: Check the service status with the group's status command
    when: input.start_pom && has(vars.checks.status)
    on: pom-primary
    wait.until: { argv: "${vars.checks.status.command}" }
    timeout: 10m
