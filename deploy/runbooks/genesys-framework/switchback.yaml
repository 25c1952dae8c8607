# Genesys Framework, "Switching Back to Normal Operating Mode": Node 1 is repaired and its databases are there, with old data.
# If they are lost, run reseed first. The run discards the writes that Node 1 had not sent before the failover. Unlike on the
# vendor's page, Site 2 keeps serving until Node 1 has caught up, which can take hours.
runbook: switchback
description: Go back to the site that was lost, once its node is repaired; nothing of the present primary is lost
kind: planned
on_failure: rollback
inputs:
  label: { type: string, default: switchback, description: "prefix of the backup file names" }
vars:
  # Of groups that say nothing of it: whoever follows the Configuration Servers knows both pairs by their addresses.
  names: {}
  point_name: ''
  lookup: /usr/bin/getent
prechecks:
  - name: Node 2 is Primary with every database open
    on: old.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: primary
      expect: "size(replicas[primary].databases) == ${size(vars.databases)} && replicas[primary].databases.all(d, replicas[primary].databases[d].state == 'ONLINE')"
  - name: The availability group knows a failover without loss
    on: old.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      expect: cluster_type == 'WSFC'
    refuse: "Put the group under a Windows cluster: one without a cluster (CLUSTER_TYPE = NONE) has no such failover, and one under Pacemaker (EXTERNAL) is moved by Pacemaker alone"
  - name: ${vars.names[item]} is known to the proxies' hosts
    on: config-proxy
    for: "${vars.names.map(role, role)}"
    unreachable: skip
    exec.check:
      argv: ["${has(host.vars.lookup) ? host.vars.lookup : vars.lookup}", ahosts, "${vars.names[item]}"]
      expect: "lines.exists(line, line.startsWith('${old[item].address} ') || line.startsWith('${new[item].address} '))"
  # By the names and probes with which Site 2 is stopped, and Site 1 started.
  - name: Site 2 serves, ${vars.services[item]}
    on: "host:${old[item].name}"
    for: [config, scs, message-server]
    service.running:
      name: "${vars.services[item]}"
      manager: "${vars.managers.site}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports[item]}" } }, within: 1m }
    timeout: 2m
    refuse: "Start it by its service manager, or correct vars.services, vars.managers and vars.ports; if the backup Configuration Server has taken over, switch the pair back"
    guard: site-serves
  # Node 1 may still be down: the run starts it, and checks again then.
  - name: Check that Node 1 has an undamaged copy of every database, if it is running
    on: old.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      expect: >-
        replicas.all(r, !has(replicas[r].role) || replicas[r].role != 'SECONDARY'
        || size(replicas[r].databases) >= ${size(vars.databases)}
        && replicas[r].databases.all(d, !(replicas[r].databases[d].state in ['SUSPECT', 'EMERGENCY', 'OFFLINE'])))
    refuse: A database on ${new.database.vars.instance} is damaged or has not joined. Run "baton run ${group.name} reseed" first
  # Backup files are never overwritten, so each run needs its own names.
  - name: Read the time for the backup file names
    on: old.database
    sql.query:
      connection: "${host.vars.connection}"
      sql: select replace(replace(left(convert(varchar(23), getutcdate(), 126), 19), '-', ''), ':', '') as utc
    register: clock
steps:
  # Beyond the vendor's page: what came up by itself when the site did must not serve beside Site 2.
  - name: Nothing of Site 1 serves, the Message Server
    on: new.message-server
    timeout: 2m
    service.stop: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" }
  - name: Nothing of Site 1 serves, the Master Solution Control Server
    on: new.scs
    timeout: 2m
    service.stop: { name: "${vars.services.scs}", manager: "${vars.managers.site}" }
  - name: Nothing of Site 1 serves, the Master Configuration Server, primary
    on: new.config
    timeout: 2m
    service.stop: { name: "${vars.services.config}", manager: "${vars.managers.site}" }
  - name: Nothing of Site 1 serves, the Master Configuration Server, backup
    on: new.config-backup
    timeout: 2m
    service.stop: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }

  - name: A person sees to it that MS SQL Server runs at Node 1
    when: vars.managers.sql == 'person'
    confirm: Start MS SQL Server at ${new.database.vars.instance}, unless it runs
  - name: Start MS SQL Server at Node 1
    when: vars.managers.sql != 'person'
    on: new.database
    service.start:
      name: "${vars.services.sql}"
      manager: "${vars.managers.sql}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.sql}" } }, within: 10m }
    timeout: 11m
  # A copy whose movement an earlier attempt resumed follows already; a copy that is missing is no business of this runbook.
  - name: Node 1 runs as Secondary, its databases are Not Synchronizing, those of Node 2 are Synchronized
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: secondary
      expect: "primary == '${old.database.vars.instance}' && replicas[primary].databases.all(d, replicas[primary].databases[d].synchronization_state in ['SYNCHRONIZED', 'SYNCHRONIZING'] && d in replicas['${new.database.vars.instance}'].databases && (replicas['${new.database.vars.instance}'].databases[d].synchronization_state == 'NOT SYNCHRONIZING' || !replicas['${new.database.vars.instance}'].databases[d].suspended))"
      wait: true
    timeout: 5m
    register: before
  # This rolls back the writes that Node 2 never received. SQL Server cannot back up a suspended copy first.
  - name: Resume data movement of ${item} at Node 1
    overwrites_data: true
    on: new.database
    for: "${vars.databases}"
    mssql.ag.resume: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], databases: ["${item}"] }
  - name: Wait until data moves, Synchronized at Node 2 and Synchronizing at Node 1
    on: new.database
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], state: synchronizing, wait: true }
    timeout: 4h
  # Late, so that little is missing in it; what Site 2 still writes Node 1 has too.
  - name: Back up ${item} at Node 2
    on: old.database
    for: "${vars.databases}"
    mssql.backup: { connection: "${host.vars.connection}", database: "${item}", path: "${host.vars.backups}${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}.bak", copy_only: true }
  # By Site 2's agent, as everything that an abort undoes: Site 1 may be lost again by then.
  - name: Change the Availability Mode of Node 1 to Synchronous
    on: old.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], replica: "${new.database.vars.instance}", availability: synchronous }
    undo: { mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], replica: "${new.database.vars.instance}", availability: asynchronous } }
  - name: Change the Availability Mode of Node 2 to Synchronous
    on: old.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: synchronous }
    undo: { mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: asynchronous } }
  # Both agents ask Node 1, because both fail over to it.
  - name: Wait until Node 1 has everything that Node 2 has, Synchronized
    on: [old.database, new.database]
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${new.database.vars.connection}", replicas: [node1, node2], wait: true }
    timeout: 4h
  - name: Node 1 is a good standby again
    role.rejoined: { member: "${new.name}" }

  # From here on nobody can change the configuration, until the Configuration Server at Site 1 runs.
  - name: Stop the secondary Message Server at Site 2
    on: old.message-server
    timeout: 2m
    service.stop: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" }
    undo: { service.start: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" } }
  - name: Stop the secondary live Master Solution Control Server at Site 2
    on: old.scs
    timeout: 2m
    service.stop: { name: "${vars.services.scs}", manager: "${vars.managers.site}" }
    undo: { service.start: { name: "${vars.services.scs}", manager: "${vars.managers.site}" } }
  # The backup first: it would take over from a primary that stops.
  - name: Stop the secondary live Master Configuration Server at Site 2, backup
    on: old.config-backup
    timeout: 2m
    service.stop: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }
    undo: { service.start: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" } }
  - name: Stop the secondary live Master Configuration Server at Site 2, primary
    on: old.config
    timeout: 2m
    service.stop: { name: "${vars.services.config}", manager: "${vars.managers.site}" }
    # An abort starts the backup next, which would take over from a primary that does not serve yet.
    undo:
      service.start:
        name: "${vars.services.config}"
        manager: "${vars.managers.site}"
        ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.config}" } }, within: 5m }
  # Failover wizard, connected to Node 1. SQL Server refuses it where anything would be lost. Site 2's agent sends it, and can undo it if
  # Site 1 is lost. Site 1's agent finds it done; if Site 2 is lost, leave out its host, and Site 1's agent sends it.
  - name: Fail over to Node 1
    on: [old.database, new.database]
    parallel: 1
    mssql.ag.failover: { group: "${vars.ag}", connection: "${new.database.vars.connection}", replicas: [node1, node2] }
    timeout: 10m
    # Back again: the failover may have paused the way back.
    undo:
      - mssql.ag.resume: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: [node1, node2] }
      - mssql.ag.synchronized: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: [node1, node2], wait: true }
      - mssql.ag.failover: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: [node1, node2] }
  # A Node 2 that no longer answers is no reason to be without a master at both sites.
  - name: Node 1 is Primary and Node 2 is Secondary
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: primary
      expect: "replicas.all(r, r == primary || !has(replicas[r].role) || replicas[r].role == 'SECONDARY') && replicas[primary].databases.all(d, replicas[primary].databases[d].state == 'ONLINE')"
      wait: true
    timeout: 2m
  - role.transfer: { detach_old: false }

  # Start the system in normal operating mode. The primary of the pair first, for the other one finds it and stays the backup; then
  # everything that needs it at once. The two names that both pairs share are pointed to the live one.
  - name: Launch the main live Master Configuration Server, primary
    on: new.config
    service.start:
      name: "${vars.services.config}"
      manager: "${vars.managers.site}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.config}" } }, within: 5m }
    timeout: 6m
  - together:
      # It lets no client in until it takes over, so its port says nothing; and without it there is a service all the same.
      - name: Launch the main live Master Configuration Server, backup
        on: new.config-backup
        on_failure: continue
        service.start: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }
      - name: Launch the main live Master Solution Control Server
        on: new.scs
        service.start:
          name: "${vars.services.scs}"
          manager: "${vars.managers.site}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.scs}" } }, within: 5m }
        timeout: 6m
      - name: Launch the main Message Server
        on: new.message-server
        service.start:
          name: "${vars.services['message-server']}"
          manager: "${vars.managers.site}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports['message-server']}" } }, within: 5m }
        timeout: 6m
      - name: Point ${vars.names[item]} to Site 1, by the group's program
        when: vars.point_name != ''
        on: new.config
        for: "${vars.names.map(role, role)}"
        exec.run:
          argv: ["${has(host.vars.point_name) ? host.vars.point_name : vars.point_name}", "${vars.names[item]}", "${new[item].address}"]
          repeatable: true
        timeout: 2m
      - name: A person points the names to Site 1
        when: "size(vars.names) > 0 && vars.point_name == ''"
        confirm: "Point these names to Site 1, wherever the proxies' hosts look them up: ${vars.names.map(role, vars.names[role] + ' to ' + new[role].address)}"

  # What runs at both sites: one host that is missing keeps nothing else down. The last steps say what is missing.
  - name: ${vars.names[item]} leads to Site 1, as the proxies' hosts see it
    on: config-proxy
    for: "${vars.names.map(role, role)}"
    unreachable: skip
    on_failure: continue
    wait.until:
      argv: ["${has(host.vars.lookup) ? host.vars.lookup : vars.lookup}", ahosts, "${vars.names[item]}"]
      expect: "lines.exists(line, line.startsWith('${new[item].address} ')) && !lines.exists(line, line.startsWith('${old[item].address} '))"
    timeout: 15m
  - name: Launch Solution Control Server at Sites 1 and 2
    on: site-scs
    unreachable: skip
    on_failure: continue
    service.start: { name: "${vars.services['site-scs']}", manager: "${vars.managers.site}" }
  - name: Start the Configuration Server Proxy pair at Sites 1 and 2
    on: config-proxy
    unreachable: skip
    on_failure: continue
    service.start:
      name: "${vars.services['config-proxy']}"
      manager: "${vars.managers.controlled}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports['config-proxy']}" } }, within: 5m }
    timeout: 6m
  - name: Start the Framework site components, ${item}
    on: components
    for: "${vars.components}"
    unreachable: skip
    on_failure: continue
    service.start: { name: "${item}", manager: "${vars.managers.controlled}" }

  # Nobody waits for this any more.
  - name: Change the Availability Mode of Node 1 back to Asynchronous
    on: new.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: asynchronous }
  - name: Change the Availability Mode of Node 2 back to Asynchronous
    on: old.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: asynchronous }
  # Beyond the vendor's page: where the failover left data movement to Node 2 suspended, it would not follow.
  - name: Data moves to Node 2
    on: old.database
    mssql.ag.resume: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2] }
  - together:
      - name: Wait until the databases at Node 2 are Synchronizing
        on: old.database
        mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], state: synchronizing, wait: true }
        timeout: 1h
      - name: Configuration Server Proxies are connected to the live Master Configuration Server
        on: config-proxy
        unreachable: skip
        wait.until:
          argv: ["${has(host.vars.proxy_connected) ? host.vars.proxy_connected : vars.proxy_connected}", "${host.address}", "${new.config.address}:${vars.ports.config}"]
          environment: { BACKUP: "${new['config-backup'].address}:${vars.ports.config}", PROXY_PORT: "${string(vars.ports['config-proxy'])}" }
        timeout: 5m
      - name: Solution Control Server runs at Sites 1 and 2
        on: site-scs
        unreachable: skip
        service.running: { name: "${vars.services['site-scs']}", manager: "${vars.managers.site}" }
      - name: The Framework site components run, ${item}
        on: components
        for: "${vars.components}"
        unreachable: skip
        service.running: { name: "${item}", manager: "${vars.managers.controlled}" }
  - name: Node 1 is Primary with every database Synchronized
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: primary
      expect: "replicas.all(r, has(replicas[r].role) && (r == primary || replicas[r].role == 'SECONDARY')) && size(replicas[primary].databases) == ${size(vars.databases)} && replicas[primary].databases.all(d, replicas[primary].databases[d].synchronization_state in ['SYNCHRONIZED', 'SYNCHRONIZING'])"
      wait: true
    timeout: 5m
