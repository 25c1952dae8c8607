# Genesys Framework, "Switching Back to Normal Operating Mode": Node 1 is repaired and its databases are there, with old data.
# If they are lost, run reseed first. The run discards the writes that Node 1 had not sent before the failover. Unlike on the
# vendor's page, Site 2 keeps serving until Node 1 has caught up, which can take hours.
runbook: switchback
description: Switch back to the recovered site once its node is repaired; the current primary loses no data
kind: planned
on_failure: rollback
inputs:
  label: { type: string, default: switchback, description: "prefix of the backup file names" }
vars:
  # Default: no shared DNS names. Clients of the Configuration Servers know the addresses of both pairs.
  names: {}
  point_name: ''
  lookup: /usr/bin/getent
prechecks:
  - name: Check that ${old.database.name} is Primary with every database online
    on: old.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: primary
      expect: "size(replicas[primary].databases) == ${size(vars.databases)} && replicas[primary].databases.all(d, replicas[primary].databases[d].state == 'ONLINE')"
  - name: Check that the availability group supports failover without data loss
    on: old.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      expect: cluster_type != 'EXTERNAL'
    refuse: "Use a Windows cluster or CLUSTER_TYPE = NONE: with EXTERNAL, only Pacemaker can move the role"
  - name: Check that ${vars.names[item]} resolves on the proxy hosts
    on: config-proxy
    for: "${vars.names.map(role, role)}"
    unreachable: skip
    exec.check:
      argv: ["${has(host.vars.lookup) ? host.vars.lookup : vars.lookup}", ahosts, "${vars.names[item]}"]
      expect: "lines.exists(line, line.startsWith('${old[item].address} ') || line.startsWith('${new[item].address} '))"
  # Uses the same service names and probes that later stop Site 2 and start Site 1.
  - name: Check that ${vars.services[item]} is running at ${old.name}
    on: "host:${old[item].name}"
    for: [config, scs, message-server]
    service.running:
      name: "${vars.services[item]}"
      manager: "${vars.managers.site}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports[item]}" } }, within: 1m }
    timeout: 2m
    refuse: "Start the service with its service manager, or correct vars.services, vars.managers and vars.ports; if the backup Configuration Server has taken over, switch the pair back"
    guard: site-serves
  # Node 1 may still be down: the run starts it, and checks again then.
  - name: Check that ${new.database.name} has an undamaged copy of every database, if it is running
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
  # Not in the vendor's procedure: stop services that started automatically with Site 1, so that both sites are never
  # active.
  - name: Stop the Message Server at ${new.name}
    on: new.message-server
    timeout: 2m
    service.stop: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" }
  - name: Stop the Master Solution Control Server at ${new.name}
    on: new.scs
    timeout: 2m
    service.stop: { name: "${vars.services.scs}", manager: "${vars.managers.site}" }
  - name: Stop the Master Configuration Server at ${new.name}, primary
    on: new.config
    timeout: 2m
    service.stop: { name: "${vars.services.config}", manager: "${vars.managers.site}" }
  - name: Stop the Master Configuration Server at ${new.name}, backup
    on: new.config-backup
    timeout: 2m
    service.stop: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }

  - name: Ask the operator to start MS SQL Server at ${new.database.name}
    when: vars.managers.sql == 'person'
    confirm: Start MS SQL Server at ${new.database.vars.instance} if it is not running
  - name: Start MS SQL Server at ${new.database.name}
    when: vars.managers.sql != 'person'
    on: new.database
    service.start:
      name: "${vars.services.sql}"
      manager: "${vars.managers.sql}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.sql}" } }, within: 10m }
    timeout: 11m
  # A database that an earlier attempt resumed is already replicating. This runbook does not restore missing databases.
  - name: Check that ${new.database.name} is Secondary and Not Synchronizing, and ${old.database.name} is Synchronized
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
  - name: Resume data movement of ${item} at ${new.database.name}
    overwrites_data: true
    on: new.database
    for: "${vars.databases}"
    mssql.ag.resume: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], databases: ["${item}"] }
  - name: Wait until ${old.database.name} is Synchronized and ${new.database.name} is Synchronizing
    on: new.database
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], state: synchronizing, wait: true }
    timeout: 4h
  # Back up late, so that the backup is recent. Later writes at Site 2 are replicated to Node 1.
  - name: Back up ${item} at ${old.database.name}
    on: old.database
    for: "${vars.databases}"
    mssql.backup: { connection: "${host.vars.connection}", database: "${item}", path: "${host.vars.backups}${input.label}-${group.epoch}-${clock.rows[0].utc}-${item}.bak", copy_only: true }
  # Runs on Site 2's agent, like every step that an abort undoes, because Site 1 may be lost again by then.
  - name: Change the Availability Mode of ${new.database.name} to Synchronous
    on: old.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], replica: "${new.database.vars.instance}", availability: synchronous }
    undo: { mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], replica: "${new.database.vars.instance}", availability: asynchronous } }
  - name: Change the Availability Mode of ${old.database.name} to Synchronous
    on: old.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: synchronous }
    undo: { mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: asynchronous } }
  # Both agents query Node 1, because both run the failover to it.
  - name: Wait until ${new.database.name} is Synchronized with ${old.database.name}
    on: [old.database, new.database]
    mssql.ag.synchronized: { group: "${vars.ag}", connection: "${new.database.vars.connection}", replicas: [node1, node2], wait: true }
    timeout: 4h
  - name: Mark ${new.database.name} as rejoined
    role.rejoined: { member: "${new.name}" }

  # The configuration cannot be changed from here until the Configuration Server at Site 1 is running.
  - name: Stop the secondary Message Server at ${old.name}
    on: old.message-server
    timeout: 2m
    service.stop: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" }
    undo: { service.start: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" } }
  - name: Stop the secondary live Master Solution Control Server at ${old.name}
    on: old.scs
    timeout: 2m
    service.stop: { name: "${vars.services.scs}", manager: "${vars.managers.site}" }
    undo: { service.start: { name: "${vars.services.scs}", manager: "${vars.managers.site}" } }
  # Stop the backup first, or it would take over from the stopped primary.
  - name: Stop the secondary live Master Configuration Server at ${old.name}, backup
    on: old.config-backup
    timeout: 2m
    service.stop: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" }
    undo: { service.start: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" } }
  - name: Stop the secondary live Master Configuration Server at ${old.name}, primary
    on: old.config
    timeout: 2m
    service.stop: { name: "${vars.services.config}", manager: "${vars.managers.site}" }
    # Wait for readiness: an abort starts the backup next, which would take over from a primary that is not ready.
    undo:
      service.start:
        name: "${vars.services.config}"
        manager: "${vars.managers.site}"
        ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.config}" } }, within: 5m }
  # Equivalent to the Failover wizard connected to Node 1. SQL Server refuses it if data would be lost. Site 2's agent
  # sends it, and can undo it if Site 1 is lost. Site 1's agent then has nothing to do. If Site 2 is lost, skip its
  # host, and Site 1's agent sends it.
  - name: Fail over to ${new.database.name}
    on: [old.database, new.database]
    parallel: 1
    mssql.ag.failover: { group: "${vars.ag}", connection: "${new.database.vars.connection}", replicas: [node1, node2] }
    timeout: 10m
    # Fail back. Resume first, because the failover may have paused data movement to the old primary.
    undo:
      - mssql.ag.resume: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: [node1, node2] }
      - mssql.ag.synchronized: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: [node1, node2], wait: true }
      - mssql.ag.failover: { group: "${vars.ag}", connection: "${old.database.vars.connection}", replicas: [node1, node2] }
  # Tolerate an unreachable Node 2, or neither site would have a master.
  - name: Check that ${new.database.name} is Primary and ${old.database.name} is Secondary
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

  # Start the system in normal operating mode. Start the pair's primary first, so that the other server finds it and
  # stays the backup. Then start its dependents in parallel, and point the two shared DNS names to the live pair.
  - name: Launch the main live Master Configuration Server, primary
    on: new.config
    service.start:
      name: "${vars.services.config}"
      manager: "${vars.managers.site}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.config}" } }, within: 5m }
    timeout: 6m
  - together:
      # The backup accepts no clients until it takes over, so its port cannot be probed. The service works without it.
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

  # Services at both sites: a failed host does not block the others. The final steps report any service that is not
  # running.
  - name: Wait until ${vars.names[item]} resolves to ${new.name} on the proxy hosts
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
  - name: Start the Framework site component ${item}
    on: components
    for: "${vars.components}"
    unreachable: skip
    on_failure: continue
    service.start: { name: "${item}", manager: "${vars.managers.controlled}" }

  # The outage is over at this point.
  - name: Change the Availability Mode of ${new.database.name} back to Asynchronous
    on: new.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: asynchronous }
  - name: Change the Availability Mode of ${old.database.name} back to Asynchronous
    on: old.database
    mssql.ag.set_mode: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], availability: asynchronous }
  # Not in the vendor's procedure: the failover may have left data movement to Node 2 suspended.
  - name: Resume data movement to ${old.database.name}
    on: old.database
    mssql.ag.resume: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2] }
  - together:
      - name: Wait until the databases at ${old.database.name} are Synchronizing
        on: old.database
        mssql.ag.synchronized: { group: "${vars.ag}", connection: "${host.vars.connection}", replicas: [node1, node2], state: synchronizing, wait: true }
        timeout: 1h
      - name: Wait until the Configuration Server Proxies connect to the live Master Configuration Server
        on: config-proxy
        unreachable: skip
        wait.until:
          argv: ["${has(host.vars.proxy_connected) ? host.vars.proxy_connected : vars.proxy_connected}", "${host.address}", "${new.config.address}:${vars.ports.config}"]
          environment: { BACKUP: "${new['config-backup'].address}:${vars.ports.config}", PROXY_PORT: "${string(vars.ports['config-proxy'])}" }
        timeout: 5m
      - name: Check that Solution Control Server is running at Sites 1 and 2
        on: site-scs
        unreachable: skip
        service.running: { name: "${vars.services['site-scs']}", manager: "${vars.managers.site}" }
      - name: Check that the Framework site component ${item} is running
        on: components
        for: "${vars.components}"
        unreachable: skip
        service.running: { name: "${item}", manager: "${vars.managers.controlled}" }
  - name: Check that ${new.database.name} is Primary with every database Synchronized
    on: new.database
    mssql.ag.role:
      group: "${vars.ag}"
      connection: "${host.vars.connection}"
      replicas: [node1, node2]
      is: primary
      expect: "replicas.all(r, has(replicas[r].role) && (r == primary || replicas[r].role == 'SECONDARY')) && size(replicas[primary].databases) == ${size(vars.databases)} && replicas[primary].databases.all(d, replicas[primary].databases[d].synchronization_state in ['SYNCHRONIZED', 'SYNCHRONIZING'])"
      wait: true
    timeout: 5m
