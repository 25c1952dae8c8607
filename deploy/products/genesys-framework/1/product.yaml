# deploy/products/genesys-framework/README.md maps every sentence of the vendor's page to a step.
product: genesys-framework
version: 1
extends: availability-group.yaml
description: Genesys Framework on two sites, with its databases in an availability group
settings:
  ag: { required: true, description: the name of the availability group }
  databases: { type: list, required: true, description: the Configuration database and the Log Message Server databases of both sites }
  logins: { type: list, default: [], description: "the database logins of Genesys servers; each must exist at both nodes with the same SID" }
  login_connections: { since: 6, type: list, default: [], description: "connections with the applications' logins, whose passwords are tried on the target of a move" }
  share: { required: true, description: "a directory that both instances can access, with a trailing separator; for reseed and add-database" }
  nodes: { type: list, default: "${roles.database}", description: the connections to the replicas }
  sql_user: { default: baton, description: Baton's SQL login }
  windows_authentication: { type: boolean, default: false, description: "log in to SQL Server with each agent's own Windows account, without a secret" }
  instance_name: { description: "a named instance, such as GENESYS, whose port SQL Server Browser provides" }
  ca_file: { description: "the CA that signed the instances' certificates, if the hosts do not trust it" }
  services:
    required: true
    description: the service names in each host's service manager
    fields:
      sql: { default: MSSQLSERVER, description: SQL Server }
      config: { required: true, description: the primary Master Configuration Server }
      config-backup: { required: true, description: the backup Master Configuration Server }
      scs: { required: true, description: the Master Solution Control Server }
      message-server: { required: true, description: the Message Server }
      site-scs: { required: true, description: each site's Solution Control Server }
      config-proxy: { required: true, description: the Configuration Server Proxy }
  programs:
    required: true
    description: the executable of each master service
    fields: { config: { required: true }, scs: { required: true }, message-server: { required: true } }
  ports:
    required: true
    description: the TCP port of each service
    fields:
      sql: { type: integer, default: 1433 }
      config: { type: integer, required: true }
      scs: { type: integer, required: true }
      message-server: { type: integer, required: true }
      config-proxy: { type: integer, required: true }
  components: { type: list, required: true, description: "the services that a site's Solution Control Server controls, in start order" }
  managers:
    description: auto for the host's service manager, or your own commands (see "manager" of service.start in docs/reference/actions/service.md)
    fields:
      sql: { type: any, default: person, description: "for SQL Server; person asks an operator to start it" }
      site: { type: any, default: auto, description: for the master services and Solution Control Server }
      controlled: { type: any, default: auto, description: "for the proxies and components, which Solution Control Server may start" }
  names:
    description: the DNS names shared by both sites' Configuration Server pairs; omit them if the proxies know the addresses of both pairs
    fields: { config: {}, config-backup: {} }
  point_name: { description: "a program that takes a name and an address and updates the DNS record; without it, an operator is asked" }
  lookup: { default: /usr/bin/getent, description: getent on the proxy hosts }
  proxy_connected: { default: /usr/local/lib/baton/proxy-connected, description: a program that exits 0 while the proxy at $1 is connected to the server at $2 }
  licence_server:
    on: members
    description: the licence server that a failover to this site checks
    fields: { host: { required: true }, port: { type: integer, required: true } }
  dns_name: { on: database, required: true, description: the host name in the instance's certificate }
  instance: { on: database, required: true, description: the result of SELECT @@SERVERNAME }
  backups: { on: database, required: true, description: "a directory that the instance can write to, with a trailing separator" }
  local_point_name: { on: config, default: "${vars.point_name}", description: "this host's point_name, if it differs" }
  local_lookup: { on: config-proxy, default: "${vars.lookup}", description: "this host's lookup, if it differs" }
  local_proxy_connected: { on: config-proxy, default: "${vars.proxy_connected}", description: "this host's proxy_connected, if it differs" }
connections:
  node:
    on: database
    kind: sqlserver
    host: "${host.vars.dns_name}"
    # The default port is left unset.
    port: "${vars.ports.sql == 1433 ? null : vars.ports.sql}"
    database: master
    user: "${vars.sql_user}"
    password: "${secret('sql')}"
    tls: verify
    ca_file: "${vars.ca_file}"
    server_name: "${host.vars.instance}"
    cases:
      - { when: vars.windows_authentication, authentication: windows, user: null, password: null }
      - { when: vars.instance_name != null, instance_name: "${vars.instance_name}" }
defaults:
  service.*: { manager: "${vars.managers.site}" }
# These may run only at the primary site. Solution Control Server can start them outside the service manager, so they are
# probed by process: a component is not stopped while a process remains, and the agent stops it at the other site. If
# other services use the same executable (a proxy is also a Configuration Server), add arguments_contain to the probe.
components:
  confserv:
    on: config
    exclusive: true
    probe: { process: { program: "${vars.programs.config}" } }
    stop: { service.stop: { name: "${vars.services.config}" } }
    serves_clients: false
  confserv-backup:
    on: config-backup
    exclusive: true
    probe: { process: { program: "${vars.programs.config}" } }
    stop: { service.stop: { name: "${backup_service}" } }
    serves_clients: false
  scs-master:
    on: scs
    exclusive: true
    probe: { process: { program: "${vars.programs.scs}" } }
    stop: { service.stop: { name: "${vars.services.scs}" } }
  message-server:
    on: message-server
    exclusive: true
    probe: { process: { program: "${vars.programs['message-server']}" } }
    stop: { service.stop: { name: "${vars.services['message-server']}" } }
  site-scs: { on: site-scs, every: 10s, probe: { service: { name: "${site_scs_service}", manager: "${vars.managers.site}" } } }
  proxy: { on: config-proxy, every: 10s, probe: { tcp: { host: "${host.address}", port: "${vars.ports['config-proxy']}" } } }
  # Either server of the pair can serve the clients.
  confserv-pair:
    on: config
    serves_clients: true
    probe:
      any:
        - tcp: { host: "${host.address}", port: "${vars.ports.config}" }
        - tcp: { host: "${group.members[host.member]['config-backup'].address}", port: "${vars.ports.config}" }
runbooks: { start: start.yaml, failover: failover.yaml, switchback: switchback.yaml, rejoin: rejoin.yaml, reseed: reseed.yaml, add-database: add-database.yaml }
automatic: { manual_only: "the vendor's procedure requires an operator's decision and may lose data" }
let:
  own_connection: ${host.name}
  all_replicas: ${vars.nodes}
  restorable: ${vars.databases}
  database_count: ${size(vars.databases)}
  backup_service: ${vars.services['config-backup']}
  site_scs_service: ${vars.services['site-scs']}
  dns_name: ${vars.names[item]}
  new_address: ${new[item].address}
  # Parts of the "expect" of mssql.ag.role.
  others_secondary: replicas.all(r, has(replicas[r].role) && (r == primary || replicas[r].role == 'SECONDARY'))
  all_present: size(replicas[primary].databases) >= ${database_count}
  is_synchronized: replicas[primary].databases[d].synchronization_state in ['SYNCHRONIZED', 'SYNCHRONIZING']
  all_synchronized: replicas[primary].databases.all(d, ${is_synchronized})
  normal_mode: ${others_secondary} && ${all_present} && ${all_synchronized}
  # The host roles that have a shared DNS name, and the lookup of one such name.
  named_roles: ${vars.names.filter(role, vars.names[role] != null)}
  lookup_command: ["${host.vars.local_lookup}", ahosts, "${dns_name}"]
  is_old_address: line.startsWith('${old[item].address} ')
  is_new_address: line.startsWith('${new_address} ')
blocks:
  launch:
    params: [role, title]
    optional: { manager: "${vars.managers.site}", within: 5m, limit: 6m }
    steps:
      - name: ${title}
        timeout: ${limit}
        service.start:
          name: ${vars.services[role]}
          manager: ${manager}
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports[role]}" } }, within: "${within}" }
  # Launch the pair's primary first, so that the other server finds it and stays the backup. The backup accepts no
  # clients until it takes over, so its port cannot be probed. The service works without it.
  launch_backup:
    params: [title]
    steps:
      - { name: "${title}", on_failure: continue, service.start: { name: "${backup_service}" } }
  stop:
    params: [role, title]
    optional: { undo: null }
    steps:
      - { name: "${title}", timeout: 2m, service.stop: { name: "${vars.services[role]}" }, undo: "${undo}" }
  launch_masters_and_point_names:
    params: [rank, site]
    optional: { where: "" }
    steps:
      - { include: launch, on: new.config, with: { role: config, title: "Launch the ${rank} live Master Configuration Server, primary${where}" } }
      - together:
          - { include: launch_backup, on: new.config-backup, with: { title: "Launch the ${rank} live Master Configuration Server, backup${where}" } }
          - { include: launch, on: new.scs, with: { role: scs, title: "Launch the ${rank} live Master Solution Control Server${where}" } }
          - { include: launch, on: new.message-server, with: { role: message-server, title: "Launch the ${rank} Message Server${where}" } }
          - { include: point_names, on: new.config, with: { site: "${site}", live: "${new}" } }
          - { include: ask_to_point_names, with: { site: "${site}", live: "${new}" } }
  point_names:
    params: [site, live]
    steps:
      - name: Point ${dns_name} to ${site} with the configured command
        when: vars.point_name != null
        for: ${named_roles}
        timeout: 2m
        exec.run: { argv: ["${host.vars.local_point_name}", "${dns_name}", "${live[item].address}"], repeatable: true }
  ask_to_point_names:
    params: [site, live]
    steps:
      - name: Ask the operator to point the DNS names to ${site}
        when: size(named_roles) > 0 && vars.point_name == null
        confirm: "Point these names to ${site}, in the name service that the proxy hosts use: ${named_roles.map(role, vars.names[role] + ' to ' + live[role].address)}"
  check_names:
    optional: { where: on the proxy hosts, matches: "${is_old_address} || ${is_new_address}" }
    steps:
      - name: Check that ${dns_name} resolves ${where}
        on: config-proxy
        for: ${named_roles}
        unreachable: skip
        exec.check: { argv: "${lookup_command}", expect: "lines.exists(line, ${matches})" }
  wait_for_names:
    params: [site]
    steps:
      - name: Wait until ${dns_name} resolves to ${site} on the proxy hosts
        on: config-proxy
        for: ${named_roles}
        unreachable: skip
        timeout: 15m
        wait.until: { argv: "${lookup_command}", expect: "lines.exists(line, ${is_new_address}) && !lines.exists(line, ${is_old_address})" }
  # Services at both sites. Include this so that a failed host does not block the others: the checks below report any
  # service that is not running.
  start_site_services:
    steps:
      - { name: Launch Solution Control Server at Sites 1 and 2, on: site-scs, service.start: { name: "${site_scs_service}" } }
      - include: launch
        on: config-proxy
        with: { role: config-proxy, manager: "${vars.managers.controlled}", title: Start the Configuration Server Proxy pair at Sites 1 and 2 }
      - name: Start the Framework site component ${item}
        on: components
        for: ${vars.components}
        service.start: { name: "${item}", manager: "${vars.managers.controlled}" }
  wait_for_proxies:
    params: [live]
    optional: { action: connect to the live }
    steps:
      - name: Wait until the Configuration Server Proxies ${action} Master Configuration Server
        on: config-proxy
        unreachable: skip
        timeout: 5m
        wait.until:
          argv: ["${host.vars.local_proxy_connected}", "${host.address}", "${live.config.address}:${vars.ports.config}"]
          environment: { BACKUP: "${live['config-backup'].address}:${vars.ports.config}", PROXY_PORT: "${string(vars.ports['config-proxy'])}" }
  check_site_scs:
    steps:
      - name: Check that Solution Control Server is running at Sites 1 and 2
        on: site-scs
        unreachable: skip
        service.running: { name: "${site_scs_service}" }
  check_components:
    steps:
      - name: Check that the Framework site component ${item} is running
        on: components
        for: ${vars.components}
        unreachable: skip
        service.running: { name: "${item}", manager: "${vars.managers.controlled}" }
  check_logins:
    params: [where]
    steps:
      - name: Check that the login ${item} exists at ${where}
        for: ${vars.logins}
        sql.query: { sql: select name from sys.server_principals where name = @P1 and is_disabled = 0, params: ["${item}"], expect: "${one_row}" }
  start_sql_server:
    params: [node]
    optional: { instance: "${node}" }
    steps:
      - name: Ask the operator to start MS SQL Server at ${node}
        when: vars.managers.sql == 'person'
        confirm: Start MS SQL Server at ${instance} if it is not running
      - include: launch
        when: vars.managers.sql != 'person'
        with: { role: sql, manager: "${vars.managers.sql}", within: 10m, limit: 11m, title: "Start MS SQL Server at ${node}" }
cases:
  - { when: has_drills, drills: { there: switchback, back: switchback } }
  # A failed lookup is inconclusive. The timeout lets the resolver try its next name server.
  - when: vars.names.exists(role, vars.names[role] != null)
    runbooks: { restore-names: restore-names.yaml }
    components:
      names:
        when: vars.names.config != null
        on: config-proxy
        every: 10s
        timeout: 30s
        route: restore-names
        probe:
          command:
            argv: ["${host.vars.local_lookup}", ahosts, "${vars.names.config}"]
            stopped: exit_code == 0 && !lines.exists(line, line.startsWith('${group.members[group.primary].config.address} '))
      names-backup:
        when: vars.names['config-backup'] != null
        on: config-proxy
        every: 10s
        timeout: 30s
        route: restore-names
        probe:
          command:
            argv: ["${host.vars.local_lookup}", ahosts, "${vars.names['config-backup']}"]
            stopped: exit_code == 0 && !lines.exists(line, line.startsWith('${group.members[group.primary]["config-backup"].address} '))
  - when: size(vars.components) > 0
    components:
      site-components:
        on: components
        every: 10s
        probe: { all: "${vars.components.map(name, {'service': {'name': name, 'manager': vars.managers.controlled}})}" }
