product: avaya-pom
version: 1
extends: availability-group.yaml
description: Avaya POM with an AlwaysOn availability group in one data centre
settings:
  ag: { required: true, description: the availability group }
  databases: { since: 2, type: list, description: "POM's databases; no secondary is ready while the availability group lacks one" }
  share: { since: 2, description: "a directory that all instances can access, with a trailing separator; with databases, lets rejoin recreate lost ones" }
  replicas: { type: list, default: "${roles.database}", description: the connections of all replicas }
  listener:
    description: the listener that POM connects to
    fields: { host: { required: true }, port: { type: integer, default: 1433 } }
  login: { description: "POM's SQL login; omit it for a Windows group" }
  login_connections: { since: 7, type: list, default: [], description: "connections with the applications' logins, whose passwords are tried on the target of a move" }
  needs:
    description: "endpoints needed to start POM: the primary EPM (if on another server), the licence server"
    map_of: { fields: { host: { required: true }, port: { type: integer, required: true } } }
  service: { default: POM, description: the service that stops and starts POM }
  primary_services: { type: list, required: true, description: the primary POM server's services }
  aux_services: { type: list, required: true, description: each auxiliary POM server's services }
  processes:
    description: selects POM's processes, and none that keeps running when POM is stopped (compare "ps -ef")
    fields: { arguments_contain: {}, user: {} }
  # A query needs a connection to POM's database: add one, and allow it in the agents' policies.
  checks:
    description: queries (connection, sql, expect) or commands that replace the operator's confirmations
    fields:
      agentless: { description: no agent-less campaign is running, fields: { connection: {}, sql: {}, expect: {}, command: { type: list } } }
      agents: { description: all agents are logged off, fields: { connection: {}, sql: {}, expect: {}, command: { type: list } } }
      campaigns: { description: all campaigns are stopped, fields: { connection: {}, sql: {}, expect: {}, command: { type: list } } }
      status:
        description: exits 0 on the primary POM server while POM Manager shows each service as MASTER, DORMANT or RUNNING
        fields: { command: { type: list, required: true } }
  windows_authentication: { type: boolean, default: false, description: "log in to SQL Server with each agent's own Windows account, without a secret" }
  instance_name: { description: "a named instance, such as POM, whose port SQL Server Browser provides" }
  instance: { on: database, required: true, description: the result of SELECT @@SERVERNAME }
  sql_host: { on: database, default: "${host.address}", description: the host name in the SQL Server certificate }
  connection: { on: database, default: "${host.name}", description: the connection to this replica }
# A self-signed certificate cannot be verified: install one signed by your CA (with ca_file if the hosts do not trust
# that CA), or set tls: trust under connections.HOST.
connections:
  replica:
    on: database
    kind: sqlserver
    host: "${host.vars.sql_host}"
    database: master
    user: baton
    password: "${secret('pom-sql')}"
    tls: verify
    server_name: "${host.vars.instance}"
    cases:
      - { when: vars.windows_authentication, authentication: windows, user: null, password: null }
      - { when: vars.instance_name != null, instance_name: "${vars.instance_name}" }
components:
  pom: { on: pom-primary, every: 10s, probe: { service: { name: "${vars.service}" } } }
  pom-aux: { on: pom-aux, every: 10s, probe: { service: { name: "${vars.service}" } } }
  listener: { when: has_listener, on: pom-primary, every: 10s, probe: { tcp: "${listener}" } }
  pom-services:
    when: size(vars.primary_services) > 0
    on: pom-primary
    every: 10s
    probe: { all: "${vars.primary_services.map(name, {'service': {'name': name}})}" }
  pom-aux-services:
    when: size(vars.aux_services) > 0
    on: pom-aux
    every: 10s
    probe: { all: "${vars.aux_services.map(name, {'service': {'name': name}})}" }
  dependencies:
    when: size(vars.needs) > 0
    on: pom-primary
    every: 10s
    probe: { all: "${vars.needs.map(name, {'tcp': vars.needs[name]})}" }
runbooks: { switchover: switchover.yaml, rejoin: rejoin.yaml, resume-data-movement: resume-data-movement.yaml, stop: stop.yaml, start: start.yaml }
automatic:
  manual_only: 'Avaya: "POM supports manual failover of the database within the same Data Center. Automatic failover of the database is not supported."'
defaults:
  service.*: { name: "${vars.service}" }
  process.running: { arguments_contain: "${vars.processes.arguments_contain}", user: "${vars.processes.user}" }
let:
  own_connection: ${host.vars.connection}
  all_replicas: ${vars.replicas}
  restorable: "${vars.share == null || vars.databases == null ? [] : vars.databases}"
  has_listener: ${vars.listener != null}
  listener: { host: "${vars.listener.host}", port: "${vars.listener.port}" }
  is_behind: ${caught_up == null}
  # Replicas in another data centre are asynchronous.
  caught_up_state: "${group.members[host.member].site == old.site ? 'synchronized' : 'synchronizing'}"
  pom_servers: [pom-primary, pom-aux]
  has_process_selector: "${vars.processes.arguments_contain != null || vars.processes.user != null}"
  primary_ready: { ready: { services: "${vars.primary_services}", within: 15m } }
  aux_ready: { ready: { services: "${vars.aux_services}", within: 15m } }
blocks:
  # POM would not start again without them.
  check_needs:
    steps:
      - name: Check that the primary POM server can reach its dependency ${item}
        for: "${vars.needs.map(name, name)}"
        on: pom-primary
        wait.tcp: { host: "${vars.needs[item].host}", port: "${vars.needs[item].port}" }
        timeout: 1m
        refuse: Start ${item}, or correct vars.needs in the group file
  check_stopped:
    optional: { hint: null, guard: null }
    steps:
      - { name: Check that POM is stopped on every POM server, on: "${pom_servers}", service.stopped: {}, refuse: "${hint}", guard: "${guard}" }
  # An operator may have started a POM service individually. Retry, because POM's own scripts also match briefly.
  check_no_process:
    steps:
      - name: Check that no POM process remains on any POM server
        when: has_process_selector
        on: "${pom_servers}"
        process.running: { running: false }
        retry: { attempts: 10, delay: 3s }
  # A query without "expect" proves nothing.
  ask_operator:
    params: [check, title, prompt]
    steps:
      - { name: "Confirm that ${title}", when: check.command == null && (check.sql == null || check.expect == null), confirm: "${prompt}" }
  run_check:
    params: [check, title]
    steps:
      - name: Check by query that ${title}
        when: check.sql != null
        on: old.database
        sql.query: { connection: "${check.connection}", sql: "${check.sql}", expect: "${check.expect}" }
      - { name: "Check by command that ${title}", when: check.command != null, on: pom-primary, wait.until: { argv: "${check.command}" }, timeout: 1m }
  # Avaya's three conditions for stopping POM.
  check_idle:
    steps:
      - include: ask_operator
        with:
          check: ${vars.checks.agentless}
          title: agent-less campaigns (email, SMS, notifications) are not running
          prompt: Agent-less campaigns (email, SMS, notifications) are not running
      - include: ask_operator
        with: { check: "${vars.checks.agents}", title: all agents are logged off from the system, prompt: All agents are logged off from the system }
      - include: ask_operator
        with: { check: "${vars.checks.campaigns}", title: all campaigns are stopped, prompt: "All campaigns are stopped, and none is scheduled to start before POM is up again" }
      - { include: run_check, with: { check: "${vars.checks.agentless}", title: agent-less campaigns are not running } }
      - { include: run_check, with: { check: "${vars.checks.agents}", title: all agents are logged off } }
      - { include: run_check, with: { check: "${vars.checks.campaigns}", title: all campaigns are stopped } }
  stop_pom:
    steps:
      - hook: before_stop
      # An abort undoes these in reverse order, so the primary POM server starts first, as Avaya requires.
      - timeout: 10m
        together:
          - { name: Stop the POM services on the auxiliary POM servers, on: pom-aux, service.stop: {}, undo: { service.start: "${aux_ready}" } }
          - { name: Stop the POM services on the primary POM server, on: pom-primary, service.stop: {}, undo: { service.start: "${primary_ready}" } }
      - together: [{ include: check_stopped }, { include: check_no_process }]
  start_primary:
    steps:
      - { name: Start the primary POM server and wait till all its services are in running status, on: pom-primary, service.start: "${primary_ready}", timeout: 20m }
  start_auxiliary:
    steps:
      - { name: Start the auxiliary POM servers, on: pom-aux, service.start: "${aux_ready}", timeout: 20m }
  check_services:
    params: [title, status_title]
    optional: { guard: null, primary_hint: null, aux_hint: null, status_hint: null, status_timeout: 10m }
    steps:
      - name: ${title} on the primary POM server
        on: pom-primary
        service.running: { ready: { services: "${vars.primary_services}" } }
        refuse: ${primary_hint}
        guard: ${guard}
      - name: ${title} on the auxiliary POM servers
        on: pom-aux
        service.running: { ready: { services: "${vars.aux_services}" } }
        refuse: ${aux_hint}
        guard: ${guard}
      - name: ${status_title}
        when: vars.checks.status != null
        on: pom-primary
        wait.until: { argv: "${vars.checks.status.command}" }
        timeout: ${status_timeout}
        refuse: ${status_hint}
  start_pom:
    steps:
      - include: start_primary
      - include: start_auxiliary
      - include: check_services
        with: { title: Check that all services are running, status_title: Check the service status with the group's status command }
      - hook: after_promote
cases:
  - { when: has_drills, runbooks: { drill: drill.yaml }, drills: { there: drill, back: drill } }
