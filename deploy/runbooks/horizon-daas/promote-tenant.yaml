# VMware Horizon DaaS, "Promote the Secondary Tenant Appliance to Primary": after enable-writes of the tenant's group.
# A is the failed appliance, the group's other member; B is the one that is primary now. Hosts are named as in table appliance.
# The capabilities belong to the service provider: they are changed in the fdb of its primary appliance.
runbook: promote
description: Permanently promote the secondary tenant appliance to primary
inputs:
  provider: { type: string, required: true, description: "host name of the service provider's primary appliance" }
vars:
  cluster: slony
  port: 5432
  slony_user: slony
  # Services whose health check is not http://ADDRESS:PORT/ with status 200: { dtService: { scheme: https, port: 443,
  # path: /, status: 302 } }.
  pages: {}
  release: /usr/local/desktone/release/active
  properties: { fdb: conf/fdb.properties }
  # The role of a provider appliance's fdb, read from the catalogue because the Slony schema may be missing. "promoted": a failover
  # made it writable, and no standby has subscribed since. The capabilities do not show the role: a switchover leaves them unchanged.
  provider_query: >-
    select case
      when exists (select 1 from pg_trigger where tgrelid = 'appliance'::regclass and tgname::text = $1::text || '_denyaccess' and tgenabled <> 'D') then 'subscriber'
      when exists (select 1 from pg_class c join pg_namespace n on n.oid = relnamespace where nspname::text = $1::text and relname = 'sl_subscribe' and pg_relation_size(c.oid) > 0) then 'origin'
      when exists (select 1 from pg_trigger where tgrelid = 'appliance'::regclass and tgname::text = $1::text || '_logtrigger') then 'promoted'
      when exists (select 1 from pg_class c join pg_namespace n on n.oid = relnamespace where nspname = 'baton' and relname = 'sequence_advance') then 'promoted'
      else 'standalone' end as role,
    exists (select 1 from pg_stat_activity where datname = current_database() and application_name like 'slon.node%') as has_peer,
    (select count(*) from appliance where name in ($2, $3) and organization_id <> (select organization_id from appliance where name = $4)) as tenant_appliances
defaults:
  service.start: { manager: sysv }
  service.stop: { manager: sysv }
  service.running:
    manager: sysv
    ready:
      within: 2m
      probe:
        http:
          url: "${item in vars.pages ? vars.pages[item].scheme + '://' + host.address + ':' + string(vars.pages[item].port) + vars.pages[item].path : 'http://' + host.address + ':' + string(vars.ports[item]) + '/'}"
          status: "${item in vars.pages ? vars.pages[item].status : 200}"
          # Accept a self-signed certificate.
          verify: "${!(item in vars.pages) || vars.pages[item].scheme == 'http'}"
  slony.start:
    cluster: "${vars.cluster}"
    databases: "${vars.databases}"
    server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
    scripts: "${host.vars.slon_scripts}"
    watchdogs: "${has(host.vars.watchdog_scripts) ? host.vars.watchdog_scripts : {}}"
    arguments_contain: "${has(host.vars.only) ? host.vars.only : null}"
  slony.stop:
    cluster: "${vars.cluster}"
    databases: "${vars.databases}"
    server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
    watchdogs: "${vars.watchdogs}"
    # For appliances that share a machine, as in a lab. Otherwise every slon on the host is stopped, as the vendor
    # specifies.
    arguments_contain: "${has(host.vars.only) ? host.vars.only : null}"
# A healthy appliance must not be mistaken for the failed one: it would lose its replication schema.
require:
  - expect: size(members) == 2
    because: "${group.name} has ${size(group.members)} members, ${group.members.map(name, name)}, but this runbook needs exactly two. Keep only ${group.primary} and the failed appliance in the group file, apply it and try again"
prechecks:
  # The slon of a former primary keeps trying to connect. That does not count as replication if this database has no
  # Slony schema.
  - name: Check that no other appliance replicates from the primary
    on: old.appliance
    holds: later
    sql.query:
      connection: fdb
      sql: "select count(*) as others from pg_stat_activity where application_name like 'slon.node%' and exists (select 1 from pg_namespace where nspname = '_${vars.cluster}')"
      expect: rows[0].others == 0
    refuse: "${group.name} is a healthy pair, with nothing to promote. To move the primary role, run \"baton switchover ${group.name}\""
    guard: replicates
  - name: Check that ${input.provider} is the provider's primary and knows both appliances
    on: "host:${input.provider}"
    sql.query:
      connection: provider
      sql: "${vars.provider_query}"
      params: ["_${vars.cluster}", "${group.others[0].appliance.name}", "${old.appliance.name}", "${host.name}"]
      expect: "rows[0].role in ['origin', 'promoted'] && rows[0].tenant_appliances == 2"
    register: provider_state
    refuse: "Specify the provider's current primary with -i provider=HOST: \"baton status\" shows it. Hosts must be named as in table appliance"
    guard: provider
  # A former primary that has returned is an origin too. It would accept the update, and lose it when it rejoins.
  - name: Check that no failover has replaced ${input.provider}
    on: provider
    when: "provider_state != null && provider_state.rows[0].role == 'origin' && !provider_state.rows[0].has_peer"
    unreachable: skip
    sql.query:
      connection: provider
      sql: "${vars.provider_query}"
      params: ["_${vars.cluster}", "${group.others[0].appliance.name}", "${old.appliance.name}", "${host.name}"]
      expect: "rows[0].role != 'promoted' || '${host.name}' == '${input.provider}'"
steps:
  # An abort must not start dtService on the failed appliance, whose databases may accept writes.
  - together:
      - name: Stop dtService on the primary tenant appliance
        on: old.appliance
        service.stop: { name: dtService }
        timeout: 2m
        undo: { service.start: { name: dtService } }
      - name: Stop dtService on the failed tenant appliance
        on: others.appliance
        unreachable: skip
        service.stop: { name: dtService }
        timeout: 2m

  - name: Remove the failed appliance's address from fdb.properties
    on: appliance
    unreachable: skip
    file.properties:
      path: "${host.vars.root}${vars.release}/${vars.properties.fdb}"
      remove_from_list: { "*": ["${group.others[0].appliance.address}", "${group.others[0].appliance.address}:${vars.port}"] }
    undo: { file.restore: { path: "${host.vars.root}${vars.release}/${vars.properties.fdb}" } }

  - name: Stop all slony daemons on all tenant appliances in the organisation
    on: appliance
    unreachable: skip
    slony.stop: {}
    timeout: 2m

  # "If required, back up the database on the primary appliance and restore it": enable-writes has an input for that.

  # Not in the vendor's procedure: list the failed appliance's unreplicated rows before its schema is dropped.
  - name: List the rows that only the failed appliance has
    on: others.appliance
    unreachable: skip
    slony.lost_rows:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      evidence: "${facts.evidence}"
    register: lost

  - name: Drop the replication schema on the primary appliance
    on: old.appliance
    slony.drop:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
  - name: Drop the replication schema on the failed appliance, once its rows are listed
    on: others.appliance
    unreachable: skip
    when: "lost != null"
    slony.drop:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      evidence: "${lost}"

  - name: Move the primary capabilities from the failed appliance to the new primary
    on: "host:${input.provider}"
    sql.exec:
      connection: provider
      statements:
        - { sql: "update appliance set capabilities = (capabilities & 65343) where name = $1", params: ["${group.others[0].appliance.name}"], rows: 1 }
        - { sql: "update appliance set capabilities = (capabilities | 192) where name = $1", params: ["${old.appliance.name}"], rows: 1 }
      unless:
        sql: "select (select count(*) from appliance where name = $1 and capabilities & 192 = 0) = 1 and (select count(*) from appliance where name = $2 and capabilities & 192 = 192) = 1"
        params: ["${group.others[0].appliance.name}", "${old.appliance.name}"]
      repeatable: true
  - name: Verify that exactly one appliance of the organisation has the primary capabilities
    on: "host:${input.provider}"
    sql.query:
      connection: provider
      sql: "select name from appliance where capabilities & 192 = 192 and organization_id = (select organization_id from appliance where name = $1)"
      params: ["${old.appliance.name}"]
      expect: "size(rows) == 1 && rows[0].name == '${old.appliance.name}'"

  # The vendor starts the slons first and then clicks "reinit slony" with "Fabric" selected. The reverse order is faster
  # and has the same result: a slon that starts before its node exists retries only every ten seconds.
  - name: Reinitialise slony with the new primary as node 1
    on: old.appliance
    slony.init:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      primary: "${old.appliance.name}"
  - name: Start the slony daemons of fdb, edb and avdb
    on: old.appliance
    slony.start: {}

  - name: Verify with the vendor's query that the new primary is master of set 1
    on: old.appliance
    sql.query:
      connection: fdb
      sql: "SELECT a.set_id, a.set_comment, (SELECT last_value FROM _slony.sl_local_node_id) AS local_id, CASE WHEN a.set_origin = (SELECT last_value FROM _slony.sl_local_node_id) THEN TRUE ELSE FALSE END AS master_node from _slony.sl_set a;"
      expect: "size(rows) == 1 && rows[0].set_id == 1 && rows[0].set_comment == 'All tables and Sequences' && rows[0].local_id == 1 && rows[0].master_node"
  - name: Verify that the sets contain every table and sequence
    on: old.appliance
    slony.verify:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }

  - name: Start dtService on all tenant appliances except the failed one
    on: old.appliance
    service.start: { name: dtService }
    timeout: 10m
  - name: Check that ${item} responds on the new primary
    on: old.appliance
    for: [dtService]
    when: "item in vars.pages || item in vars.ports"
    service.running: { name: "${item}" }
    timeout: 3m
