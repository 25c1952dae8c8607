# Avaya POM, "Database failover within the same Data Center" (last updated Oct 31, 2025).
runbook: switchover
description: Move POM's database to the other server of the same data centre; POM is down meanwhile
kind: planned
on_failure: rollback
window: maintenance
inputs:
  pom_runs: { type: boolean, default: true, description: "false where POM is stopped already, on purpose: its services are then not asked for first" }
  resume: { type: boolean, default: false, description: "resume the previous primary's data movement before POM starts, if its server goes on running" }
vars:
  service: POM
  checks: {}
  listener: {}
  login: ""
  processes: {}
  # What POM needs to start, by its name: { licence-server: { host: …, port: … } }.
  needs: {}
target:
  - expect: candidate.site == old.site
    because: the database moves inside one data centre; ${candidate.name} is in ${candidate.site}, ${old.name} in ${old.site}
prechecks:
  # What is waited for after the failover is asked for first, by the same names, while POM still runs: a wrong one costs no outage here.
  - name: POM runs with all its services on the primary POM server
    when: input.pom_runs
    on: pom-primary
    service.running: { name: "${vars.service}", ready: { services: "${vars.primary_services}" } }
    refuse: >-
      Start POM ("baton run ${group.name} start"), or in POM Manager the services that are down while POM runs.
      Or correct the services in the group file. Where POM is stopped on purpose, add -i pom_runs=false
    guard: pom-services
  - name: POM runs with all its services on the auxiliary POM servers
    when: input.pom_runs
    on: pom-aux
    service.running: { name: "${vars.service}", ready: { services: "${vars.aux_services}" } }
    refuse: >-
      Start POM ("baton run ${group.name} start"), or in POM Manager the services that are down while POM runs.
      Or correct the services in the group file.
      A server that is off is taken out of the role pom-aux there until it is back.
      Where POM is stopped on purpose, add -i pom_runs=false
    guard: pom-services
  - name: The service status is as it should be, by the group's program
    when: input.pom_runs && has(vars.checks.status)
    on: pom-primary
    wait.until: { argv: "${vars.checks.status.command}" }
    timeout: 1m
    refuse: See the service status in POM Manager, or correct the program in the group file
  - name: POM's processes are found as the group describes them
    when: input.pom_runs && size(vars.processes) > 0
    on: [pom-primary, pom-aux]
    process.running:
      arguments_contain: "${has(vars.processes.arguments_contain) ? vars.processes.arguments_contain : null}"
      user: "${has(vars.processes.user) ? vars.processes.user : null}"
    refuse: Correct vars.processes in the group file, since no such process runs while POM does
  - name: Every POM server reaches the listener of the database
    when: has(vars.listener.host)
    on: [pom-primary, pom-aux]
    wait.tcp: { host: "${vars.listener.host}", port: "${has(vars.listener.port) ? vars.listener.port : 1433}" }
    timeout: 1m
    refuse: Correct vars.listener in the group file, or open the way from the POM servers to it
  - name: The primary POM server reaches ${item}, without which POM does not start
    for: "${vars.needs.map(name, name)}"
    on: pom-primary
    wait.tcp: { host: "${vars.needs[item].host}", port: "${vars.needs[item].port}" }
    timeout: 1m
    refuse: Start ${item}, or correct vars.needs in the group file
  # SQL Server copies no logins. One with the same name and another SID is another login, and POM's database does not know it.
  - name: POM's login is on the new primary
    when: vars.login != ''
    on: new.database
    sql.query:
      connection: "${host.vars.connection}"
      sql: select convert(varchar(170), sid, 2) as sid from sys.server_principals where name = @P1 and is_disabled = 0
      params: ["${vars.login}"]
      expect: size(rows) == 1
    register: login
    refuse: >-
      Create the login ${vars.login} on ${new.database.vars.instance}, with the SID that it has on ${old.database.vars.instance}.
      Leave vars.login out of the group file if POM logs in through a group of Windows
  - name: POM's login has the same SID on both database servers
    when: vars.login != ''
    on: old.database
    sql.query:
      connection: "${host.vars.connection}"
      sql: select name from sys.server_principals where name = @P1 and convert(varchar(170), sid, 2) = @P2
      params: ["${vars.login}", "${login.rows[0].sid}"]
      expect: size(rows) == 1
  # Who is primary already was moved by somebody else: then only the record is set right.
  - name: The availability group knows a failover without loss
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: "${vars.replicas}"
      expect: cluster_type == 'WSFC' || primary == '${host.vars.instance}'
    refuse: >-
      Put ${vars.ag} under a Windows cluster: without a cluster (CLUSTER_TYPE = NONE) it has no such failover.
      Under Pacemaker (EXTERNAL) stop POM with "baton run ${group.name} stop" and let Pacemaker move the role ("pcs resource move");
      then start this again with -i pom_runs=false --override moved=REASON
  - name: Check that the previous primary has no writes that the new one lacks
    when: input.resume
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: "${vars.replicas}"
      expect: "!paused.exists(copy, copy.replica == '${old.database.vars.instance}' && has(copy.diverged) && copy.diverged)"
    refuse: >-
      A forced failover has left writes that only ${old.name} has, and resuming would discard them.
      Leave out -i resume=true, and run resume-data-movement after you have saved them
  # Avaya supports no automatic failover: the database would move under a running POM as soon as one of the servers is patched. The
  # record says so where it is not so, and a planned failover works all the same.
  - name: No replica fails over by itself
    on: new.database
    on_failure: continue
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: "${vars.replicas}"
      expect: replicas.all(name, has(replicas[name].error) || replicas[name].failover_mode != 'AUTOMATIC')
  - name: The new primary has every database synchronized
    on: new.database
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}" }
    timeout: 2m

  # Last of all, so that little can change before POM is stopped; the group's own queries after the questions to a person.
  - name: Agent-less campaigns (email, SMS, notifications) are not running
    when: '!has(vars.checks.agentless)'
    confirm: Agent-less campaigns (email, SMS, notifications) are not running
  - name: All agents are logged off from the system
    when: '!has(vars.checks.agents)'
    confirm: All agents are logged off from the system
  - name: All campaigns are stopped
    when: '!has(vars.checks.campaigns)'
    confirm: All campaigns are stopped, and none begins by its schedule before POM is up again
  - name: Agent-less campaigns are not running, by the group's query
    when: has(vars.checks.agentless) && has(vars.checks.agentless.sql)
    on: old.database
    sql.query: { connection: "${vars.checks.agentless.connection}", sql: "${vars.checks.agentless.sql}", expect: "${vars.checks.agentless.expect}" }
  - name: Agent-less campaigns are not running, by the group's program
    when: has(vars.checks.agentless) && has(vars.checks.agentless.command)
    on: pom-primary
    wait.until: { argv: "${vars.checks.agentless.command}" }
    timeout: 1m
  - name: All agents are logged off, by the group's query
    when: has(vars.checks.agents) && has(vars.checks.agents.sql)
    on: old.database
    sql.query: { connection: "${vars.checks.agents.connection}", sql: "${vars.checks.agents.sql}", expect: "${vars.checks.agents.expect}" }
  - name: All agents are logged off, by the group's program
    when: has(vars.checks.agents) && has(vars.checks.agents.command)
    on: pom-primary
    wait.until: { argv: "${vars.checks.agents.command}" }
    timeout: 1m
  - name: All campaigns are stopped, by the group's query
    when: has(vars.checks.campaigns) && has(vars.checks.campaigns.sql)
    on: old.database
    sql.query: { connection: "${vars.checks.campaigns.connection}", sql: "${vars.checks.campaigns.sql}", expect: "${vars.checks.campaigns.expect}" }
  - name: All campaigns are stopped, by the group's program
    when: has(vars.checks.campaigns) && has(vars.checks.campaigns.command)
    on: pom-primary
    wait.until: { argv: "${vars.checks.campaigns.command}" }
    timeout: 1m
steps:
  # At once. An abort undoes the last one first, so that the primary POM server runs before the others start, as Avaya wants it.
  - together:
      - name: Stop the POM services on all POM servers, the auxiliary ones
        on: pom-aux
        service.stop: { name: "${vars.service}" }
        timeout: 10m
        undo: { service.start: { name: "${vars.service}", ready: { services: "${vars.aux_services}", within: 15m } } }
      - name: Stop the POM services on all POM servers, the primary one
        on: pom-primary
        service.stop: { name: "${vars.service}" }
        timeout: 10m
        undo: { service.start: { name: "${vars.service}", ready: { services: "${vars.primary_services}", within: 15m } } }
  # Somebody may have started one of POM's services by itself. Its scripts are processes too, for a moment.
  - together:
      - name: POM is stopped on every POM server
        on: [pom-primary, pom-aux]
        service.stopped: { name: "${vars.service}" }
      - name: No process of POM is left on any POM server
        when: size(vars.processes) > 0
        on: [pom-primary, pom-aux]
        process.running:
          arguments_contain: "${has(vars.processes.arguments_contain) ? vars.processes.arguments_contain : null}"
          user: "${has(vars.processes.user) ? vars.processes.user : null}"
          running: false
        retry: { attempts: 10, delay: 3s }

  # What the Failover Wizard does. It sends FAILOVER, never FORCE.
  - name: Fail over to the secondary database server of the same data centre
    on: new.database
    mssql.ag.failover: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}" }
    timeout: 15m
    # Back again, before POM starts: the failover may have paused the way back.
    undo:
      - mssql.ag.resume: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: "${vars.replicas}" }
      - mssql.ag.synchronized: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: "${vars.replicas}", wait: true }
      - mssql.ag.failover: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: "${vars.replicas}" }
  - name: The dashboard displays the selected database node as Primary
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: "${vars.replicas}"
      is: primary
      expect: "replicas[primary].databases.all(name, replicas[primary].databases[name].state == 'ONLINE')"
      wait: true
    timeout: 2m
    register: dashboard
  # Before the point of no return: POM could not work there.
  - name: Every POM server reaches its database through the listener
    when: has(vars.listener.host)
    on: [pom-primary, pom-aux]
    wait.tcp: { host: "${vars.listener.host}", port: "${has(vars.listener.port) ? vars.listener.port : 1433}" }
  - role.transfer: {}

  # At once, so that it is known also where POM does not come up. What is not known counts as paused until it is seen to move, below.
  - name: The previous primary's data movement is paused
    role.detached:
      member: "${old.name}"
      because: >-
        data movement paused on ${old.database.name}${has(dashboard.replicas[old.database.vars.instance].error)
        ? ', as far as is known: it could not be asked'
        : dashboard.paused.exists(copy, copy.replica == old.database.vars.instance) ? '' : ', as far as is known'}

  # Now POM is stopped anyway: that saves resume-data-movement, and the second outage. Nobody writes, so there is little to send.
  # A server that is down by now, to be patched, keeps POM from nothing: the group stays limited.
  - name: Resume data movement to ${item}, the previous primary
    for: "${input.resume ? [old.name] : []}"
    on: old.database
    unreachable: skip
    on_failure: continue
    mssql.ag.resume: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}" }
  - name: Wait until ${item} is synchronized, for 10 minutes at most
    for: "${input.resume ? [old.name] : []}"
    on: old.database
    unreachable: skip
    on_failure: continue
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}", wait: true }
    timeout: 10m
    register: caught_up
  - name: Pause data movement to ${item} again, since it has not caught up
    for: "${input.resume ? [old.name] : []}"
    when: caught_up == null
    on: old.database
    unreachable: skip
    on_failure: continue
    mssql.ag.suspend: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: "${vars.replicas}" }

  # POM starts as soon as its database is open; the previous primary is looked at meanwhile.
  - together:
      - name: Start the primary POM server and wait till all its services are in running status
        on: pom-primary
        service.start: { name: "${vars.service}", ready: { services: "${vars.primary_services}", within: 15m } }
        timeout: 20m
      - name: See whether data moves to the previous primary
        on: new.database
        mssql.ag.role:
          group: "${vars.ag}"
          connection: "${host.vars.connection}"
          replicas: "${vars.replicas}"
          # Right after a failover a copy may do neither for a moment.
          expect: >-
            has(replicas['${old.database.vars.instance}'].error)
            || paused.exists(copy, copy.replica == '${old.database.vars.instance}')
            || size(replicas['${old.database.vars.instance}'].databases) > 0
            && replicas['${old.database.vars.instance}'].databases.all(name,
            replicas['${old.database.vars.instance}'].databases[name].synchronization_state != 'NOT SYNCHRONIZING')
          wait: true
        timeout: 1m
        on_failure: continue
        register: copies
  - name: Data moves to the previous primary, so it is a good standby
    when: >-
      copies != null && !has(copies.replicas[old.database.vars.instance].error)
      && !copies.paused.exists(copy, copy.replica == old.database.vars.instance)
    role.rejoined: { member: "${old.name}" }
  - name: Start the auxiliary POM servers
    on: pom-aux
    service.start: { name: "${vars.service}", ready: { services: "${vars.aux_services}", within: 15m } }
    timeout: 20m
  - name: All services run on the primary POM server
    on: pom-primary
    service.running: { name: "${vars.service}", ready: { services: "${vars.primary_services}" } }
  - name: All services run on the auxiliary POM servers
    on: pom-aux
    service.running: { name: "${vars.service}", ready: { services: "${vars.aux_services}" } }
  - name: The service status is as it was, by the group's program
    when: has(vars.checks.status)
    on: pom-primary
    wait.until: { argv: "${vars.checks.status.command}" }
    timeout: 10m
