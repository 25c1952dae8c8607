# Genesys Framework, "Disaster Recovery Switchover": site 1 is lost. What its databases had not handed over is lost too: the
# plan shows the bill, and the run starts only with an operator's acceptance.
runbook: failover
description: Make the secondary site primary by force; the primary site is lost
kind: forced
vars:
  # Of groups that say nothing of it: whoever follows the Configuration Servers knows both pairs by their addresses.
  names: {}
  point_name: ''
  lookup: /usr/bin/getent
  logins: []
require:
  - expect: size(vars.databases) > 0
    because: "vars.databases names no database"
prechecks:
  - name: Check that SQL Server runs at Node 2 and has joined databases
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
  - name: Check that Node 2 has no damaged database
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
  # A secondary says CONNECTED for its session timeout after its primary died: it is waited for. Node 2 may be Primary already, by a run
  # that was aborted before the role had moved.
  - name: Availability Groups status, Node 1 has the question mark and the databases of Node 2 are Not Synchronizing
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
  # Before anything is stopped. Whoever answers can tell; Node 2 alone is enough.
  - name: SQL Server itself moves the role; under Pacemaker an administrator first promotes Node 2 there, by its own tools
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      expect: cluster_type != 'EXTERNAL' || primary == '${host.vars.instance}'
  # Without it the server refuses the failover.
  - name: The cluster has quorum at Site 2; where it has none, an administrator first starts it there with a forced quorum
    when: seen.cluster_type == 'WSFC'
    on: new.database
    sql.query: { connection: "${host.vars.connection}", sql: select quorum_state_desc as quorum from sys.dm_hadr_cluster, expect: size(rows) == 1 }
  - name: The login ${item} exists at Node 2
    on: new.database
    for: "${vars.logins}"
    sql.query:
      connection: "${host.vars.connection}"
      sql: select name from sys.server_principals where name = @P1 and is_disabled = 0
      params: ["${item}"]
      expect: size(rows) == 1
  - name: The licence server answers Site 2
    when: has(new.vars.licence_server)
    on: new.config
    wait.tcp: { host: "${new.vars.licence_server.host}", port: "${new.vars.licence_server.port}" }
    timeout: 30s
  # The server that knows the names may have stood in the lost site.
  - name: ${vars.names[item]} is known to the proxies' hosts
    on: config-proxy
    for: "${vars.names.map(role, role)}"
    unreachable: skip
    on_failure: continue
    exec.check:
      argv: ["${has(host.vars.lookup) ? host.vars.lookup : vars.lookup}", ahosts, "${vars.names[item]}"]
      expect: "lines.exists(line, line.startsWith('${old[item].address} ') || line.startsWith('${new[item].address} '))"
steps:
  # Beyond the vendor's page, where all of it is lost: what of the primary site can still be reached must not go on beside the other.
  - together:
      - name: Stop the main Message Server, if its host can be reached
        on: old.message-server
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" }
      - name: Stop the main live Master Solution Control Server, if its host can be reached
        on: old.scs
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services.scs}", manager: "${vars.managers.site}" }
      - name: Stop the main live Master Configuration Server, primary, if its host can be reached
        on: old.config
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services.config}", manager: "${vars.managers.site}" }
      - name: Stop the main live Master Configuration Server, backup, if its host can be reached
        on: old.config-backup
        unreachable: skip
        timeout: 2m
        service.stop: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }

  # Failover wizard at Node 2, Node 2 as new Primary, potential data loss confirmed. From here on Node 2 takes writes.
  - name: Node 2 becomes Primary, whatever it lacks
    on: new.database
    mssql.ag.force_failover: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], accept_data_loss: "${accepted_data_loss}" }
    timeout: 10m
    register: forced
    keep: forced
  - name: Node 2 is Primary with every database open, and nobody else is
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

  # The primary of the pair first, for the other one finds it and stays the backup; then everything that needs it at once. The two names
  # that both pairs share are pointed to the live one.
  - name: Launch the secondary live Master Configuration Server, primary at Site 2
    on: new.config
    service.start:
      name: "${vars.services.config}"
      manager: "${vars.managers.site}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.config}" } }, within: 5m }
    timeout: 6m
  - together:
      # It lets no client in until it takes over, so its port says nothing; and without it there is a service all the same.
      - name: Launch the secondary live Master Configuration Server, backup at Site 2
        on: new.config-backup
        on_failure: continue
        service.start: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }
      - name: Launch the secondary live Master Solution Control Server at Site 2
        on: new.scs
        service.start:
          name: "${vars.services.scs}"
          manager: "${vars.managers.site}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.scs}" } }, within: 5m }
        timeout: 6m
      - name: Launch the secondary Message Server at Site 2
        on: new.message-server
        service.start:
          name: "${vars.services['message-server']}"
          manager: "${vars.managers.site}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports['message-server']}" } }, within: 5m }
        timeout: 6m
      - name: Point ${vars.names[item]} to Site 2, by the group's program
        when: vars.point_name != ''
        on: new.config
        for: "${vars.names.map(role, role)}"
        exec.run:
          argv: ["${has(host.vars.point_name) ? host.vars.point_name : vars.point_name}", "${vars.names[item]}", "${new[item].address}"]
          repeatable: true
        timeout: 2m
      - name: A person points the names to Site 2
        when: "size(vars.names) > 0 && vars.point_name == ''"
        confirm: "Point these names to Site 2, wherever the proxies' hosts look them up: ${vars.names.map(role, vars.names[role] + ' to ' + new[role].address)}"
  - name: ${vars.names[item]} leads to Site 2, as the proxies' hosts see it
    on: config-proxy
    for: "${vars.names.map(role, role)}"
    unreachable: skip
    wait.until:
      argv: ["${has(host.vars.lookup) ? host.vars.lookup : vars.lookup}", ahosts, "${vars.names[item]}"]
      expect: "lines.exists(line, line.startsWith('${new[item].address} ')) && !lines.exists(line, line.startsWith('${old[item].address} '))"
    timeout: 15m
  - name: Configuration Server Proxies have reconnected to the secondary live Master Configuration Server
    on: config-proxy
    unreachable: skip
    wait.until:
      argv: ["${has(host.vars.proxy_connected) ? host.vars.proxy_connected : vars.proxy_connected}", "${host.address}", "${new.config.address}:${vars.ports.config}"]
      environment: { BACKUP: "${new['config-backup'].address}:${vars.ports.config}", PROXY_PORT: "${string(vars.ports['config-proxy'])}" }
    timeout: 5m
