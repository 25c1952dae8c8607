# VMware Horizon DaaS, "Promote the Secondary Service Provider Appliance to Primary": after enable-writes.
# A is the failed appliance, the group's other member; B is the one that is primary now. Hosts are named as in table appliance.
runbook: promote
description: Permanently promote the secondary service provider appliance to primary
vars:
  cluster: slony
  port: 5432
  slony_user: slony
  # Services whose health check is not http://ADDRESS:PORT/ with status 200: { dtService: { scheme: https, port: 443,
  # path: /, status: 302 } }.
  pages: {}
  release: /usr/local/desktone/release/active
  properties: { fdb: conf/fdb.properties }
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
  - name: Check that table appliance lists both appliances
    on: old.appliance
    sql.query:
      connection: fdb
      sql: "select count(*) as known from appliance where name in ($1, $2)"
      params: ["${group.others[0].appliance.name}", "${old.appliance.name}"]
      expect: rows[0].known == 2
    refuse: Use the host names from table appliance in ${group.name}
steps:
  # An abort must not start dtService on the failed appliance, whose databases may accept writes.
  - together:
      - name: Stop dtService on the primary service provider appliance
        on: old.appliance
        service.stop: { name: dtService }
        timeout: 2m
        undo: { service.start: { name: dtService } }
      - name: Stop dtService on the failed service provider appliance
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

  - name: Stop all slony daemons on all service provider appliances
    on: appliance
    unreachable: skip
    slony.stop: {}
    timeout: 2m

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
    on: old.appliance
    sql.exec:
      connection: fdb
      statements:
        - { sql: "update appliance set capabilities = (capabilities & 65343) where name = $1", params: ["${group.others[0].appliance.name}"], rows: 1 }
        - { sql: "update appliance set capabilities = (capabilities | 192) where name = $1", params: ["${old.appliance.name}"], rows: 1 }
      unless:
        sql: "select (select count(*) from appliance where name = $1 and capabilities & 192 = 0) = 1 and (select count(*) from appliance where name = $2 and capabilities & 192 = 192) = 1"
        params: ["${group.others[0].appliance.name}", "${old.appliance.name}"]
      repeatable: true
  # Not in the vendor's procedure: a wrong name would update no row and raise no error.
  - name: Verify that exactly one appliance of the organisation has the primary capabilities
    on: old.appliance
    sql.query:
      connection: fdb
      sql: "select name from appliance where capabilities & 192 = 192 and organization_id = (select organization_id from appliance where name = $1)"
      params: ["${old.appliance.name}"]
      expect: "size(rows) == 1 && rows[0].name == '${old.appliance.name}'"

  - name: Start dtService on the appliances other than the failed one
    on: old.appliance
    service.start: { name: dtService }
    timeout: 10m
  - name: Check that ${item} responds on the new primary
    on: old.appliance
    for: [dtService]
    when: "item in vars.pages || item in vars.ports"
    service.running: { name: "${item}" }
    timeout: 3m
  # The vendor now stops dtService on all but the primary. With two appliances, one of them failed, there is nothing to
  # stop.
  # The vendor clicks "reinitialize slony" in the Service Center here. The slons start afterwards, because a slon that
  # starts before its node exists retries only every ten seconds.

  # The vendor clicks "reinitialize slony" in the Service Center here. The slons start after it: one that runs before
  # its node exists sleeps ten seconds at a time.
  - name: Reinitialise slony with the new primary as node 1
    on: old.appliance
    slony.init:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      primary: "${old.appliance.name}"
  - name: Start the slony daemons
    on: old.appliance
    slony.start: {}

  - name: Verify with the vendor's query that the new primary is master of set 1
    on: old.appliance
    sql.query:
      connection: fdb
      sql: "SELECT a.set_id, a.set_comment, (SELECT last_value FROM _slony.sl_local_node_id) AS local_id, CASE WHEN a.set_origin = (SELECT last_value FROM _slony.sl_local_node_id)THEN TRUE ELSE FALSE END AS master_node from _slony.sl_set a;"
      expect: "size(rows) == 1 && rows[0].set_id == 1 && rows[0].set_comment == 'All tables and Sequences' && rows[0].local_id == 1 && rows[0].master_node"
  # Not in the vendor's procedure: the vendor's query also succeeds for an empty set.
  - name: Verify that the set contains every table and sequence
    on: old.appliance
    slony.verify:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }

  - name: Ensure that dtService is running on all appliances except the failed one
    on: old.appliance
    service.start: { name: dtService }
    timeout: 10m
