# "Disaster Recovery Switchover": site 1 is lost, and so are its unreplicated writes. The plan shows a data-loss
# estimate, which an operator must accept before the run starts.
runbook: failover
description: Force a failover to the secondary site after the primary site is lost
kind: forced
require:
  - { expect: size(vars.databases) > 0, because: vars.databases is empty }
let:
  no_other_primary: replicas.all(r, r == primary || !has(replicas[r].role) || replicas[r].role != 'PRIMARY')
prechecks:
  - name: Check that SQL Server runs at ${new.database.name} and has joined databases
    on: new.database
    # Its agent may still be reconnecting after the loss of a coordinator.
    unreachable: skip
    timeout: 1m
    mssql.ag.role: { expect: "replicas.all(r, has(replicas[r].databases) && size(replicas[r].databases) > 0)", wait: true }
    refuse: Start SQL Server on ${new_instance}, or restart it if it hangs. If it has joined no database of ${vars.ag}, restore them from backups
    guard: sql-server
  # SQL Server cannot fail over to such a copy, which would otherwise show only after Site 1 is stopped.
  - name: Check that ${new.database.name} has no damaged database
    on: new.database
    unreachable: skip
    mssql.ag.role:
      expect: replicas.all(r, !has(replicas[r].databases) || replicas[r].databases.all(d, !has(replicas[r].databases[d].state) || !(${is_damaged})))
    refuse: Remove the damaged database from ${vars.ag} on ${new_instance} first, with ALTER DATABASE … SET HADR OFF. The failover then proceeds without it
    guard: damaged-database
  # A secondary reports CONNECTED until its session timeout expires, so this step waits. Node 2 may already be Primary
  # if an earlier run was aborted before the role transfer.
  - name: Check that ${old.database.name} is unreachable and the databases at ${new.database.name} are Not Synchronizing
    on: new.database
    holds: later
    timeout: 1m
    mssql.ag.role:
      replicas: ${vars.nodes}
      expect: >-
        (primary == '${new_instance}' && ${no_other_primary})
        || (primary == null && replicas.all(r, !has(replicas[r].role) || replicas[r].role in ['SECONDARY', 'RESOLVING'])
        && has(${new_databases}) && size(${new_databases}) > 0
        && ${new_databases}.all(d, ${new_databases}[d].synchronization_state == 'NOT SYNCHRONIZING'))
      wait: true
    register: seen
  # Check before anything is stopped. Any replica that responds reports the cluster type, so Node 2 is enough.
  - name: Check that SQL Server can move the role (under Pacemaker, promote ${new.database.name} with Pacemaker first)
    on: new.database
    mssql.ag.role: { replicas: "${vars.nodes}", expect: "cluster_type != 'EXTERNAL' || primary == '${new_instance}'" }
  # SQL Server refuses the failover without quorum.
  - name: Check that the cluster has quorum at ${new.name} (if not, start it there with forced quorum first)
    when: seen.cluster_type == 'WSFC'
    on: new.database
    sql.query: { sql: select quorum_state_desc as quorum from sys.dm_hadr_cluster, expect: "${one_row}" }
  - { include: check_logins, on: new.database, with: { where: "${new.database.name}" } }
  - name: Check that ${new.name} can reach the licence server
    when: new.vars.licence_server != null
    on: new.config
    timeout: 30s
    wait.tcp: { host: "${new.vars.licence_server.host}", port: "${new.vars.licence_server.port}" }
  # The DNS server may have been at the lost site.
  - { include: check_names, on_failure: continue }
steps:
  # Not in the vendor's procedure, which assumes total loss: stop any reachable services at the primary site, so that
  # both sites are never active.
  - unreachable: skip
    together:
      - { include: stop, on: old.message-server, with: { role: message-server, title: "Stop the main Message Server, if reachable" } }
      - { include: stop, on: old.scs, with: { role: scs, title: "Stop the main live Master Solution Control Server, if reachable" } }
      - { include: stop, on: old.config, with: { role: config, title: "Stop the main live Master Configuration Server, primary, if reachable" } }
      - { include: stop, on: old.config-backup, with: { role: config-backup, title: "Stop the main live Master Configuration Server, backup, if reachable" } }
  - hook: fence
  # Equivalent to the Failover wizard at Node 2 with potential data loss confirmed. Node 2 accepts writes from here on.
  - name: Force a failover to ${new.database.name}, allowing data loss
    on: new.database
    timeout: 10m
    mssql.ag.force_failover: { replicas: "${vars.nodes}", accept_data_loss: "${accepted_data_loss}" }
    register: forced
    keep: forced
  - name: Check that ${new.database.name} is the only Primary and every database is online
    on: new.database
    timeout: 2m
    mssql.ag.role: { replicas: "${vars.nodes}", is: primary, expect: "${no_other_primary} && ${all_online}", wait: true }
  - role.transfer: { detach_old: true, because: "failed over by force; data movement to ${old.name} is suspended until switchback" }
  - { include: launch_masters_and_point_names, with: { rank: secondary, site: "${new.name}", where: " at ${new.name}" } }
  - { include: wait_for_names, with: { site: "${new.name}" } }
  - hook: after_promote
  - { include: wait_for_proxies, with: { live: "${new}", action: reconnect to the secondary live } }
