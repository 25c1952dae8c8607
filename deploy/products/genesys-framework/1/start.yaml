# "System Startup Procedure and Normal Operating Mode".
runbook: start
description: Start Framework at the primary site and the services of both sites, in the vendor's order
inputs:
  alone: { type: boolean, default: false, description: "set if the other site is down or not replicating; only the primary site's databases must be online" }
let:
  # Windows logins have the same SID on every server.
  sid_query: select name, convert(varchar(170), sid, 2) as sid from sys.server_principals where type = 'S' and charindex('"' + name + '"', @P1) > 0 order by name
defaults:
  mssql.ag.*: { replicas: "${vars.nodes}" }
prechecks:
  - name: Check that the primary site's node is Primary and Synchronized, and the other node is Secondary
    when: "!input.alone"
    on: old.database
    mssql.ag.role: { is: primary, expect: "${normal_mode}" }
  - name: Check that every database is Synchronizing at the secondary node
    when: "!input.alone"
    on: others.database
    mssql.ag.synchronized: { state: synchronizing }
  - name: Check that the primary site's node is Primary with every database online
    when: input.alone
    on: old.database
    mssql.ag.role: { is: primary, expect: "${all_present} && ${all_online}" }
  - { include: check_names, on_failure: continue, with: { where: to the primary site, matches: "${is_old_address}" } }
  # Check the requirements of a later failover in advance. A failure here does not block the start.
  - when: "!input.alone"
    on: old.database
    on_failure: continue
    together:
      - name: Check that the availability group uses a Windows cluster without automatic failover
        mssql.ag.role: { expect: "cluster_type == 'WSFC' && replicas.all(r, has(replicas[r].error) || replicas[r].failover_mode != 'AUTOMATIC')" }
      - name: Check that the cluster has a witness that is online
        sql.query: { sql: select member_name from sys.dm_hadr_cluster_members where member_type_desc <> 'CLUSTER_NODE' and member_state_desc = 'UP', expect: size(rows) > 0 }
      - { include: check_logins, on: [old.database, others.database], unreachable: skip, with: { where: both sites } }
      - name: Read the SIDs of the SQL logins at the primary site
        when: size(vars.logins) > 0
        sql.query: { sql: "${sid_query}", params: ["logins ${vars.logins}"] }
        register: sids
  - name: Check that the SQL logins have the same SIDs at the other site
    when: "!input.alone && size(vars.logins) > 0 && sids != null"
    on: others.database
    unreachable: skip
    on_failure: continue
    sql.query: { sql: "${sid_query}", params: ["logins ${vars.logins}"], expect: "rows == ${sids.rows}" }
steps:
  # If the backup has taken over, this server may stay the backup and open no port. The proxies accept either server.
  - { include: launch, on: old.config, on_failure: continue, with: { role: config, title: "Launch the main live Master Configuration Server, primary" } }
  - { include: launch_backup, on: old.config-backup, with: { title: "Launch the main live Master Configuration Server, backup" } }
  - { include: launch, on: old.scs, with: { role: scs, title: Launch the main live Master Solution Control Server } }
  - { include: launch, on: old.message-server, with: { role: message-server, title: Launch the main Message Server } }
  - { include: start_site_services, unreachable: skip, on_failure: continue }
  - hook: after_promote
  - together:
      - { include: wait_for_proxies, with: { live: "${old}" } }
      - include: check_site_scs
      - include: check_components
