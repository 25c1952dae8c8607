# Genesys Framework, "Disaster Recovery Switchover": site 1 is lost, and so are its unreplicated writes. The plan shows
# a data-loss estimate, which an operator must accept before the run starts.
runbook: failover
description: Force a failover to the secondary site after the primary site is lost
kind: forced
vars:
  # Default: no shared DNS names. Clients of the Configuration Servers know the addresses of both pairs.
  names: {}
  point_name: ''
  lookup: /usr/bin/getent
  logins: []
require:
  - expect: size(vars.databases) > 0
    because: "vars.databases is empty"
prechecks:
  - name: Check that SQL Server runs at ${new.database.name} and has joined databases
    on: new.database
    # Its agent may still be reconnecting after the loss of a coordinator.
    unreachable: skip
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      expect: replicas.all(r, has(replicas[r].databases) && size(replicas[r].databases) > 0)
      wait: true
    timeout: 1m
    refuse: >-
      Start SQL Server on ${new.database.vars.instance}, or restart it if it hangs.
      If it has joined no database of ${vars.ag}, restore them from backups
    guard: sql-server
  # SQL Server cannot fail over to such a copy, which would otherwise show only after Site 1 is stopped.
  - name: Check that ${new.database.name} has no damaged database
    on: new.database
    unreachable: skip
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      expect: >-
        replicas.all(r, !has(replicas[r].databases) || replicas[r].databases.all(d,
        !has(replicas[r].databases[d].state) || !(replicas[r].databases[d].state in ['SUSPECT', 'EMERGENCY', 'OFFLINE'])))
    refuse: >-
      Remove the damaged database from ${vars.ag} on ${new.database.vars.instance} first, with ALTER DATABASE … SET HADR OFF.
      The failover then proceeds without it
    guard: damaged-database
  # A secondary reports CONNECTED until its session timeout expires, so this step waits. Node 2 may already be Primary
  # if an earlier run was aborted before the role transfer.
  - name: Check that ${old.database.name} is unreachable and the databases at ${new.database.name} are Not Synchronizing
    on: new.database
    holds: later
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      expect: "(primary == '${new.database.vars.instance}' && replicas.all(r, r == primary || !has(replicas[r].role) || replicas[r].role != 'PRIMARY')) || (primary == null && replicas.all(r, !has(replicas[r].role) || replicas[r].role in ['SECONDARY', 'RESOLVING']) && has(replicas['${new.database.vars.instance}'].databases) && size(replicas['${new.database.vars.instance}'].databases) > 0 && replicas['${new.database.vars.instance}'].databases.all(d, replicas['${new.database.vars.instance}'].databases[d].synchronization_state == 'NOT SYNCHRONIZING'))"
      wait: true
    timeout: 1m
    register: seen
  # Check before anything is stopped. Any replica that responds reports the cluster type, so Node 2 is enough.
  - name: Check that SQL Server can move the role (under Pacemaker, promote ${new.database.name} with Pacemaker first)
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      expect: cluster_type != 'EXTERNAL' || primary == '${host.vars.instance}'
  # SQL Server refuses the failover without quorum.
  - name: Check that the cluster has quorum at ${new.name} (if not, start it there with forced quorum first)
    when: seen.cluster_type == 'WSFC'
    on: new.database
    sql.query: { connection: "${host.vars.connection}", sql: select quorum_state_desc as quorum from sys.dm_hadr_cluster, expect: size(rows) == 1 }
  - name: Check that the login ${item} exists at ${new.database.name}
    on: new.database
    for: "${vars.logins}"
    sql.query:
      connection: "${host.vars.connection}"
      sql: select name from sys.server_principals where name = @P1 and is_disabled = 0
      params: ["${item}"]
      expect: size(rows) == 1
  - name: Check that ${new.name} can reach the licence server
    when: has(new.vars.licence_server)
    on: new.config
    wait.tcp: { host: "${new.vars.licence_server.host}", port: "${new.vars.licence_server.port}" }
    timeout: 30s
  # The DNS server may have been at the lost site.
  - name: Check that ${vars.names[item]} resolves on the proxy hosts
    on: config-proxy
    for: "${vars.names.map(role, role)}"
    unreachable: skip
    on_failure: continue
    exec.check:
      argv: ["${has(host.vars.lookup) ? host.vars.lookup : vars.lookup}", ahosts, "${vars.names[item]}"]
      expect: "lines.exists(line, line.startsWith('${old[item].address} ') || line.startsWith('${new[item].address} '))"
steps:
  # Not in the vendor's procedure, which assumes total loss: stop any reachable services at the primary site, so that
  # both sites are never active.
  - together:
      - name: Stop the main Message Server, if reachable
        on: old.message-server
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" }
      - name: Stop the main live Master Solution Control Server, if reachable
        on: old.scs
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services.scs}", manager: "${vars.managers.site}" }
      - name: Stop the main live Master Configuration Server, primary, if reachable
        on: old.config
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services.config}", manager: "${vars.managers.site}" }
      - name: Stop the main live Master Configuration Server, backup, if reachable
        on: old.config-backup
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }

  # Equivalent to the Failover wizard at Node 2 with potential data loss confirmed. Node 2 accepts writes from here on.
  - name: Force a failover to ${new.database.name}, allowing data loss
    on: new.database
    mssql.ag.force_failover: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], accept_data_loss: "${accepted_data_loss}" }
    timeout: 10m
    register: forced
    keep: forced
  - name: Check that ${new.database.name} is the only Primary and every database is online
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: primary
      expect: "replicas.all(r, r == primary || !has(replicas[r].role) || replicas[r].role != 'PRIMARY') && replicas[primary].databases.all(d, replicas[primary].databases[d].state == 'ONLINE')"
      wait: true
    timeout: 2m
  - role.transfer: { detach_old: true, because: "failed over by force; data movement to ${old.name} is suspended until switchback" }

  # Start the pair's primary first, so that the other server finds it and stays the backup. Then start its dependents in
  # parallel, and point the two shared DNS names to the live pair.
  - name: Launch the secondary live Master Configuration Server, primary at ${new.name}
    on: new.config
    service.start:
      name: "${vars.services.config}"
      manager: "${vars.managers.site}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.config}" } }, within: 5m }
    timeout: 6m
  - together:
      # The backup accepts no clients until it takes over, so its port cannot be probed. The service works without it.
      - name: Launch the secondary live Master Configuration Server, backup at ${new.name}
        on: new.config-backup
        on_failure: continue
        service.start: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }
      - name: Launch the secondary live Master Solution Control Server at ${new.name}
        on: new.scs
        service.start:
          name: "${vars.services.scs}"
          manager: "${vars.managers.site}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.scs}" } }, within: 5m }
        timeout: 6m
      - name: Launch the secondary Message Server at ${new.name}
        on: new.message-server
        service.start:
          name: "${vars.services['message-server']}"
          manager: "${vars.managers.site}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports['message-server']}" } }, within: 5m }
        timeout: 6m
      - name: Point ${vars.names[item]} to ${new.name} with the configured command
        when: vars.point_name != ''
        on: new.config
        for: "${vars.names.map(role, role)}"
        exec.run:
          argv: ["${has(host.vars.point_name) ? host.vars.point_name : vars.point_name}", "${vars.names[item]}", "${new[item].address}"]
          repeatable: true
        timeout: 2m
      - name: Ask the operator to point the DNS names to ${new.name}
        when: "size(vars.names) > 0 && vars.point_name == ''"
        confirm: "Point these names to ${new.name}, in the name service that the proxy hosts use: ${vars.names.map(role, vars.names[role] + ' to ' + new[role].address)}"
  - name: Wait until ${vars.names[item]} resolves to ${new.name} on the proxy hosts
    on: config-proxy
    for: "${vars.names.map(role, role)}"
    unreachable: skip
    wait.until:
      argv: ["${has(host.vars.lookup) ? host.vars.lookup : vars.lookup}", ahosts, "${vars.names[item]}"]
      expect: "lines.exists(line, line.startsWith('${new[item].address} ')) && !lines.exists(line, line.startsWith('${old[item].address} '))"
    timeout: 15m
  - name: Wait until the Configuration Server Proxies reconnect to the secondary live Master Configuration Server
    on: config-proxy
    unreachable: skip
    wait.until:
      argv: ["${has(host.vars.proxy_connected) ? host.vars.proxy_connected : vars.proxy_connected}", "${host.address}", "${new.config.address}:${vars.ports.config}"]
      environment: { BACKUP: "${new['config-backup'].address}:${vars.ports.config}", PROXY_PORT: "${string(vars.ports['config-proxy'])}" }
    timeout: 5m
