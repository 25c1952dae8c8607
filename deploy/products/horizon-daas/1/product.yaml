product: horizon-daas
version: 1
description: VMware Horizon DaaS appliances older than 9.0.0, replicated by Slony-I
settings:
  kind: { type: choice, choices: [provider, tenant], required: true, description: "the owner of the appliances: provider or tenant" }
  provider_group: { default: "${vars.kind == 'tenant' && size(depends_on) == 1 ? depends_on[0] : ''}", description: "the provider's group, one of a tenant's depends_on" }
  provider_hosts: { type: list, default: "${vars.kind == 'tenant' ? roles.provider : []}", description: the service provider appliances of a tenant }
  databases: { type: list, default: "${vars.kind == 'tenant' ? ['fdb', 'edb', 'avdb'] : ['fdb']}", description: the replicated databases }
  av_database: { default: "${vars.kind == 'tenant' ? 'avdb' : 'fdb'}", description: "the database in the diagnose service's db.jdbc.url, where jdbc_options applies" }
  cluster: { default: slony, description: the Slony cluster name }
  port: { type: integer, default: 5432, description: the PostgreSQL port }
  slony_user: { default: slony, description: the database superuser that Slony logs in with }
  watchdogs: { type: list, required: true, description: "the list of programs that restart slon, which are stopped before slon" }
  services: { type: list, default: [dtService, av-manager, diagnose], description: the services in stop and start order; av-setup runs only if av-manager is listed }
  ports: { map_of: { type: integer }, required: true, description: "the port of each service's health check, http://ADDRESS:PORT/ with status 200, as in { dtService: 8080, av-manager: 8081, diagnose: 8082 }" }
  pages:
    description: the health check of each service that uses TLS, another path or another status
    map_of:
      fields:
        scheme: { type: choice, choices: [http, https], required: true }
        port: { type: integer, required: true }
        path: { required: true }
        status: { type: integer, required: true }
  release: { default: /usr/local/desktone/release/active, description: the directory of the active release }
  properties:
    description: the properties file of each database, relative to release
    fields: { fdb: { default: conf/fdb.properties }, edb: { default: edb.properties }, avdb: { default: avdb.properties } }
  hosts_key: { default: db.hosts, description: the key that lists the servers in the properties files }
  diagnose: { default: /usr/local/xmpms/diagnose/config/application.properties, description: the diagnose service's properties file }
  jdbc_options: { default: ssl=true, description: "the query string of a JDBC URL that is missing, or has a password or a backslash; other URLs keep their own" }
  av_setup: { default: /usr/local/desktone/scripts/av-setup, description: "the vendor's script, or av-setup-once to resume a failover after a crash" }
  av_setup_done: { description: the file in which av_setup records that it has run; the vendor's script records nothing }
  disposable_tables: { since: 14, type: list, default: [], description: "the unlogged tables whose rows a switchover may leave behind, as DATABASE.SCHEMA.TABLE; a final * matches any text" }
  dumps: { default: /var/lib, description: "a directory on the disk of the agent's state, where copy_database writes its dumps" }
  slon_scripts:
    on: appliance
    description: the script that starts the slon of each database
    map_of: { type: string }
    default: >-
      ${vars.kind == 'provider' ? {'fdb': '/usr/local/desktone/scripts/start_slon_fdb.sh'} : {
      'fdb': '/usr/local/desktone/scripts/start_slon_fdb.sh',
      'edb': '/usr/local/desktone/scripts/start_slon_edb.sh',
      'avdb': '/usr/local/desktone/scripts/start_slon_avdb.sh'}}
  watchdog_scripts: { on: appliance, map_of: { type: string }, description: the script that restarts each watchdog; without one it stays stopped }
  # For appliances that share a machine, as in a lab.
  root: { on: appliance, default: "", description: a prefix for the paths of the properties files and av-setup }
  only: { on: appliance, description: "text in the arguments of this appliance's slons; otherwise every slon on the host is stopped, as the vendor specifies" }
let:
  no_rows: size(rows) == 0
  provider_host: ${input.provider}
  needs_provider_input: true
  slony_password: ${secret('slony')}
  is_pair: ${size(group.members) == 2}
  answers: rows[0].one == 1
  grep_has_read_file: exit_code <= 1
  has_lost_list: ${lost != null}
  this_server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${slony_password}" }
  old_server: { name: "${old.appliance.name}", address: "${old.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${slony_password}" }
  has_caught_up:
    subscriber: { name: "${new.appliance.name}", address: "${new.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${slony_password}" }
  primary_appliance: "${group.members[group.primary].appliance}"
  primary_server: { name: "${primary_appliance.name}", address: "${primary_appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${slony_password}" }
  # A connection omits PostgreSQL's default port.
  connection_port: "${vars.port == 5432 ? null : vars.port}"
  release_directory: "${host.vars.root}${vars.release}"
  properties_file: "${release_directory}/${vars.properties[item]}"
  diagnose_file: "${host.vars.root}${vars.diagnose}"
  lists_primary: "output.contains('${old.appliance.address}')"
  addresses: "${group.members.map(name, group.members[name].appliance.address)}"
  addresses_with_port: "${group.members.map(name, group.members[name].appliance.address + ':' + string(vars.port))}"
  lists_ports: "${with_port != null && with_port.exit_code == 0}"
  port_suffix: "${lists_ports ? ':' + string(vars.port) : ''}"
  url_path_pattern: '[\s=:]+jdbc:postgresql://(?!.*(password|\\))[^/]*/\K.*'
  page: "${vars.pages[item]}"
  is_tenant: "${'edb' in vars.databases}"
  moved_capabilities: { connection: fdb, failed: "${old.appliance}", promoted: "${new.appliance}" }
  knows_provider: ${is_tenant && provider_host != null}
  has_diagnose: "${'diagnose' in vars.services}"
  has_page: "${item in vars.pages}"
  checked_services: "${vars.services.filter(service, service in vars.pages || service in vars.ports)}"
  # In "promote", the vendor's A is the failed appliance, the group's other member. B is the one that is primary now.
  appliance_a: "${group.others[0].appliance}"
  appliance_b: "${old.appliance}"
  # A healthy appliance must not be mistaken for the failed or rejoining one: it would lose its replication schema.
  not_a_pair: "${group.name} has ${size(group.members)} members, ${group.members.map(name, name)}, but this runbook needs exactly two"
  pair_for_promote:
    expect: ${is_pair}
    because: "${not_a_pair}. Keep only ${group.primary} and the failed appliance in the group file, apply it and try again"
  # A rejoin replaces the failover's evidence with the result of a query.
  has_failed_over: ${has(facts.evidence) && !has(facts.evidence.rows)}
  failover_before_promote:
    expect: ${has_failed_over}
    because: '${group.name} has never failed over, or has rejoined since, so there is nothing to promote. To move the primary role, run "baton switchover ${group.name}"'
  # A failover drops the Slony schema, and promote creates it again.
  is_standalone: ${primary_state.replication.role == 'standalone'}
  # Otherwise the other appliance accepts writes, as a former primary does or one whose rejoin was aborted. Its services would
  # write to its own databases.
  is_subscriber: ${standby_state != null && standby_state.replication.role == 'standby' && standby_state.replication.state != 'broken'}
  # The role of a provider appliance's fdb, read from the catalogue because the Slony schema may be missing. "promoted": a failover
  # made it writable, and no standby has subscribed since. The capabilities do not show the role: a failover may leave them unchanged.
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
  service.*: { manager: sysv }
  service.running:
    ready:
      within: 2m
      probe:
        http:
          url: "${has_page ? page.scheme + '://' + host.address + ':' + string(page.port) + page.path : 'http://' + host.address + ':' + string(vars.ports[item]) + '/'}"
          status: "${has_page ? page.status : 200}"
          # Accept a self-signed certificate.
          verify: "${!has_page || page.scheme == 'http'}"
  slony.*:
    cluster: "${vars.cluster}"
    databases: "${vars.databases}"
    server: "${this_server}"
    origin: "${this_server}"
    arguments_contain: "${host.vars.only}"
  slony.start: { scripts: "${host.vars.slon_scripts}", watchdogs: "${host.vars.watchdog_scripts}" }
  slony.stop: { watchdogs: "${vars.watchdogs}" }
  slony.join: { complete_set: true }
connections:
  fdb: { host: "${host.address}", port: "${connection_port}", database: fdb, user: "${vars.slony_user}", password: "${slony_password}" }
  provider: { when: vars.kind == 'tenant', host: "${host.address}", port: "${connection_port}", database: fdb, user: "${vars.slony_user}", password: "${slony_password}" }
samples:
  # Role, state and lag in "baton status". A standby that is not ready, and a second primary, raise an alert.
  replication: { on: appliance, every: 10s, action: { slony.state: {} } }
components:
  database: { on: appliance, every: 10s, probe: { sql: { connection: fdb, sql: select 1 as one, expect: "${answers}" } } }
  dtService: { on: appliance, every: 10s, probe: { service: { name: dtService, manager: sysv } } }
  services:
    when: size(vars.services) > 0
    on: appliance
    every: 10s
    probe:
      all: >-
        ${vars.services.map(name, {'service': {'name': name, 'manager': 'sysv'}})
        + checked_services.map(name, {'http': name in vars.pages
        ? {'url': vars.pages[name].scheme + '://' + host.address + ':' + string(vars.pages[name].port) + vars.pages[name].path,
        'status': vars.pages[name].status, 'verify': vars.pages[name].scheme == 'http'}
        : {'url': 'http://' + host.address + ':' + string(vars.ports[name]) + '/', 'status': 200}})}
runbooks:
  adopt: adopt.yaml
  failover: enable-writes.yaml
  promote: promote-${vars.kind}.yaml
  rejoin: rejoin.yaml
  start: start.yaml
  switchover: switchover.yaml
automatic: { manual_only: "the vendor's procedure requires an operator's decision" }
blocks:
  # Services
  stop_services:
    params: [where]
    optional: { undo: { service.start: { name: "${item}" } } }
    steps:
      - { name: "Stop ${item} on ${where}", for: "${vars.services}", service.stop: { name: "${item}" }, timeout: 2m, undo: "${undo}" }
  # Start all services before checking any, so that a failed check does not block the others.
  start_services:
    params: [where]
    steps:
      - { name: "Start ${item} on ${where}", for: "${vars.services}", service.start: { name: "${item}" }, timeout: 10m }
  check_services:
    params: [where]
    optional: { responds: responds, services: "${vars.services}", refuse: null, guard: null }
    steps:
      - name: Check that ${item} ${responds} on ${where}
        for: "${services}"
        when: has_page || item in vars.ports
        service.running: { name: "${item}" }
        timeout: 3m
        refuse: "${refuse}"
        guard: "${guard}"

  # Properties files
  check_properties:
    params: [title]
    optional:
      expect: "${lists_primary}"
      refuse: Set hosts_key in ${group.name} to the key that lists the servers, or correct the file
      guard: properties
    steps:
      - name: "${title} under ${vars.hosts_key}"
        for: "${vars.databases}"
        exec.check: { argv: [/bin/grep, -E, "^[[:space:]]*${vars.hosts_key}[[:space:]=:]", "${properties_file}"], expect: "${expect}" }
        refuse: "${refuse}"
        guard: "${guard}"
  remove_address:
    optional:
      title: Remove the failed appliance's address from fdb.properties
      path: "${release_directory}/${vars.properties.fdb}"
      failed: "${appliance_a}"
    steps:
      - name: "${title}"
        file.properties: { path: "${path}", remove_from_list: { "*": ["${failed.address}", "${failed.address}:${vars.port}"] } }
        undo: { file.restore: { path: "${path}" } }
  read_port_use:
    optional: { member: old, appliance: "${old.appliance}" }
    steps:
      - name: Read whether fdb.properties lists the addresses with a port
        on: "${member}.appliance"
        exec.check:
          argv: [/bin/grep, -cE, "^[[:space:]]*${vars.hosts_key}[[:space:]=:].*${appliance.address}:${vars.port}", "${release_directory}/${vars.properties.fdb}"]
          expect: ${grep_has_read_file}
        register: with_port
  # Moves the other appliances to the end of the list. Entries that are not appliances of the group stay.
  reorder_addresses:
    params: [first]
    optional: { undo: { file.restore: { path: "${properties_file}" } } }
    steps:
      - together:
          - name: Remove the standby's address from ${item}.properties
            for: "${vars.databases}"
            file.properties:
              path: "${properties_file}"
              remove_from_list: "${ {vars.hosts_key: (addresses + addresses_with_port).filter(entry, entry != first.address + port_suffix)} }"
            undo: "${undo}"
      - together:
          - name: List both addresses in ${item}.properties, the primary's first
            for: "${vars.databases}"
            file.properties:
              path: "${properties_file}"
              add_to_list: "${ {vars.hosts_key: [first.address + port_suffix] + (lists_ports ? addresses_with_port : addresses)} }"
            undo: "${undo}"
  # Reads what follows the server in each URL. A password must not leave the host, and an escape would be escaped again.
  read_jdbc_urls:
    steps:
      - name: Read the database and options of db.jdbc.url
        when: has_diagnose
        exec.check: { argv: [/bin/grep, -oiP, '^\s*db\.jdbc\.url${url_path_pattern}', "${diagnose_file}"], expect: "${grep_has_read_file}" }
        register: av_url
      - name: Read the database and options of db.fdb.jdbc.url
        when: has_diagnose
        exec.check: { argv: [/bin/grep, -oiP, '^\s*db\.fdb\.jdbc\.url${url_path_pattern}', "${diagnose_file}"], expect: "${grep_has_read_file}" }
        register: fdb_url
  point_diagnose:
    params: [title, to]
    optional: { undo: { file.restore: { path: "${diagnose_file}" } }, av: "${av_url}", fdb: "${fdb_url}" }
    steps:
      - name: "${title}"
        when: has_diagnose
        file.properties:
          path: "${diagnose_file}"
          set:
            db.jdbc.url: "jdbc:postgresql://${to.address}:${vars.port}/${av != null && av.output.matches('^.+$') ? av.output : vars.av_database + '?' + vars.jdbc_options}"
            db.fdb.jdbc.url: "jdbc:postgresql://${to.address}:${vars.port}/${fdb != null && fdb.output.matches('^.+$') ? fdb.output : 'fdb?' + vars.jdbc_options}"
        undo: "${undo}"
  av_setup:
    params: [to]
    optional:
      title: Run av-setup with DB_HOST and DB_PASSWORD
      id: ${group.name + ' ' + string(group.epoch)}
      is_recorded: ${vars.av_setup_done != null && vars.av_setup.endsWith('/av-setup-once')}
      sequence: null
    steps:
      # Without a record, Baton cannot determine whether av-setup has run, so an operator decides after a crash. The
      # recorded line is this run's id. Only a failover can rely on the host's address, which a site's own script records.
      - name: ${title}
        when: "'av-manager' in vars.services"
        independent: "${sequence}"
        exec.run:
          argv: ["${host.vars.root}${vars.av_setup}"]
          environment: { DB_HOST: "${to.address}", DB_PASSWORD: "${secret('database')}", BATON_FAILOVER: "${id}" }
          unless: "${is_recorded ? { 'argv': ['/bin/grep', '-qxF', '-e', id, '-e', to.address, host.vars.root + vars.av_setup_done] } : null}"
        timeout: 10m

  # Slony
  check_columns:
    params: [subscriber]
    steps:
      - name: Check that the rejoining appliance has every column of the primary's tables
        on: old.appliance
        slony.columns: { subscriber: "${subscriber}" }
        refuse: Start PostgreSQL on ${subscriber.name} if it is down. Otherwise apply the primary's schema changes there
  read_primary_state:
    steps:
      - name: Check that the primary's database is running and accepts writes
        on: old.appliance
        sql.query:
          connection: fdb
          sql: select tgrelid::regclass::text as read_only_table from pg_trigger where tgname::text = $1 and tgenabled <> 'D'
          params: ["_${vars.cluster}_denyaccess"]
          expect: ${no_rows}
        refuse: >-
          Start PostgreSQL on ${old.appliance.name}. If it is a Slony subscriber, record the real primary with "baton adopt ${group.name} --reason …".
          If it is the origin, "baton status ${group.name}" prints the statement that makes its tables writable
      - { name: Read the primary's Slony state, on: old.appliance, slony.state: {}, register: primary_state }
  check_origin:
    optional: { refuse: null }
    steps:
      - { name: Check that the primary is the origin of every database, on: old.appliance, slony.origin: {}, refuse: "${refuse}" }
  stop_slons:
    params: [title]
    optional: { undo: { slony.start: {} } }
    steps:
      - { name: "${title}", slony.stop: {}, timeout: 2m, undo: "${undo}" }
  # The vendor starts the slons first and then clicks "reinitialize slony" in the Service Center. The reverse order is faster
  # and has the same result: a slon that starts before its node exists retries only every ten seconds.
  reinitialise_slony:
    optional: { promoted: "${appliance_b}", daemons: slony daemons }
    steps:
      - { name: Reinitialise slony with the new primary as node 1, slony.init: { primary: "${promoted.name}" } }
      - { name: "Start the ${daemons}", slony.start: {} }
  # Not in the vendor's procedure: the vendor's query also succeeds for an empty set.
  verify_sets:
    optional: { title: Verify that the sets contain every table and sequence }
    steps:
      - { name: "${title}", slony.verify: {} }

  # Table appliance, in the service provider's fdb
  check_appliance_names:
    params: [connection, failed, promoted]
    optional: { refuse: null }
    steps:
      - name: Check that table appliance lists both appliances
        sql.query:
          connection: "${connection}"
          sql: select count(*) as known from appliance where name in ($1, $2)
          params: ["${failed.name}", "${promoted.name}"]
          expect: rows[0].known == 2
        refuse: "${refuse}"
  check_provider:
    params: [connection, failed, promoted]
    steps:
      - name: Check that ${provider_host} is the provider's primary and knows both appliances
        on: "host:${provider_host}"
        sql.query:
          connection: "${connection}"
          sql: "${provider_query}"
          params: ["_${vars.cluster}", "${failed.name}", "${promoted.name}", "${host.name}"]
          expect: "rows[0].role in ['origin', 'promoted'] && rows[0].tenant_appliances == 2"
        register: provider_state
        refuse: 'Specify the provider''s current primary with -i provider=HOST: "baton status" shows it. Hosts must be named as in table appliance'
        guard: provider
  # A former primary that has returned is an origin too. It would accept the update, and lose it when it rejoins.
  check_provider_not_replaced:
    params: [connection, failed, promoted]
    steps:
      - name: Check that no failover has replaced ${provider_host}
        when: "provider_state != null && provider_state.rows[0].role == 'origin' && !provider_state.rows[0].has_peer"
        unreachable: skip
        sql.query:
          connection: "${connection}"
          sql: "${provider_query}"
          params: ["_${vars.cluster}", "${failed.name}", "${promoted.name}", "${host.name}"]
          expect: "rows[0].role != 'promoted' || '${host.name}' == '${provider_host}'"
  move_capabilities:
    params: [connection, failed, promoted]
    optional: { title: Move the primary capabilities from the failed appliance to the new primary, skips_subscriber: false, sequence: null }
    steps:
      - name: "${title}"
        independent: "${sequence}"
        sql.exec:
          connection: "${connection}"
          statements:
            - { sql: "update appliance set capabilities = (capabilities & 65343) where name = $1", params: ["${failed.name}"], rows: 1 }
            - { sql: "update appliance set capabilities = (capabilities | 192) where name = $1", params: ["${promoted.name}"], rows: 1 }
          unless:
            sql: >-
              select (select count(*) from appliance where name = $1 and capabilities & 192 = 0) = 1
              and (select count(*) from appliance where name = $2 and capabilities & 192 = 192) = 1
              or $3::boolean and exists (select 1 from pg_trigger where tgrelid = 'appliance'::regclass and tgname::text like '%denyaccess' and tgenabled <> 'D')
            params: ["${failed.name}", "${promoted.name}", "${skips_subscriber}"]
          repeatable: true
  move_capabilities_with_role:
    steps:
      # A tenant that does not know the provider's primary tries each of the provider's appliances.
      - include: move_capabilities
        on: host:${item}
        for: "${knows_provider ? [provider_host] : is_tenant ? vars.provider_hosts : [new.appliance.name]}"
        unreachable: "${vars.provider_group == '' ? 'skip' : 'fail'}"
        with:
          title: Move the primary capabilities to the new primary, in the fdb of ${item}
          connection: fdb
          failed: "${old.appliance}"
          promoted: "${new.appliance}"
          skips_subscriber: ${is_tenant && provider_host == null}
          sequence: capabilities
  # Not in the vendor's procedure: a wrong name would update no row and raise no error.
  verify_capabilities:
    params: [connection]
    steps:
      - name: Verify that exactly one appliance of the organisation has the primary capabilities
        sql.query:
          connection: "${connection}"
          sql: select name from appliance where capabilities & 192 = 192 and organization_id = (select organization_id from appliance where name = $1)
          params: ["${appliance_b.name}"]
          expect: "size(rows) == 1 && rows[0].name == '${appliance_b.name}'"

  # The other steps that both "promote" runbooks share
  # The slon of a former primary keeps trying to connect. That does not count as replication if this database has no Slony schema.
  check_no_replication:
    steps:
      - name: Check that no other appliance replicates from the primary
        on: old.appliance
        holds: later
        sql.query:
          connection: fdb
          sql: >-
            select count(*) as others from pg_stat_activity where application_name like 'slon.node%'
            and exists (select 1 from pg_namespace where nspname = '_${vars.cluster}')
          expect: rows[0].others == 0
        refuse: '${group.name} is a healthy pair, with nothing to promote. To move the primary role, run "baton switchover ${group.name}"'
        guard: replicates
  # An abort must not start dtService on the failed appliance, whose databases may accept writes.
  stop_dtservice:
    params: [owner]
    steps:
      - timeout: 2m
        together:
          - name: Stop dtService on the primary ${owner} appliance
            on: old.appliance
            service.stop: { name: dtService }
            undo: { service.start: { name: dtService } }
          - { name: "Stop dtService on the failed ${owner} appliance", on: others.appliance, unreachable: skip, service.stop: { name: dtService } }
  start_dtservice:
    params: [title]
    steps:
      - { name: "${title}", on: old.appliance, service.start: { name: dtService }, timeout: 10m }
  check_dtservice:
    steps:
      - { include: check_services, with: { where: the new primary, services: [dtService] }, on: old.appliance }
  drop_schemas:
    steps:
      # Not in the vendor's procedure: list the failed appliance's unreplicated rows before its schema is dropped. If its
      # databases are down, rejoin does both.
      - name: List the rows that only the failed appliance has
        on: others.appliance
        unreachable: skip
        on_failure: continue
        slony.lost_rows: { evidence: "${facts.evidence}" }
        register: lost
      - { name: Drop the replication schema on the primary appliance, on: old.appliance, slony.drop: {} }
      - name: Drop the replication schema on the failed appliance, once its rows are listed
        on: others.appliance
        unreachable: skip
        when: has_lost_list
        slony.drop: { evidence: "${lost}" }
  # The queries for a provider and for a tenant differ only in the space before THEN.
  verify_master:
    optional: { space: " " }
    steps:
      - name: Verify with the vendor's query that the new primary is master of set 1
        on: old.appliance
        sql.query:
          connection: fdb
          sql: >-
            SELECT a.set_id, a.set_comment, (SELECT last_value FROM _slony.sl_local_node_id) AS local_id,
            CASE WHEN a.set_origin = (SELECT last_value FROM _slony.sl_local_node_id)${space}THEN TRUE ELSE FALSE END AS master_node from _slony.sl_set a;
          expect: "size(rows) == 1 && rows[0].set_id == 1 && rows[0].set_comment == 'All tables and Sequences' && rows[0].local_id == 1 && rows[0].master_node"
cases:
  - when: vars.provider_group != ''
    let:
      provider_host: "${input.provider != null ? input.provider : dependencies[vars.provider_group].appliance.name}"
      needs_provider_input: false
  - when: feature_level >= 10
    let:
      has_caught_up: { disposable_tables: "${vars.disposable_tables}" }
    # A replaced primary starts its services at boot, and they write to its own databases.
    components:
      writes:
        on: appliance
        exclusive: true
        replaced_only: true
        timeout: 20s
        probe:
          sql:
            connection: fdb
            sql: select tgname::text from pg_trigger where tgname::text = $1 and tgenabled <> 'D' limit 1
            params: ["_${vars.cluster}_denyaccess"]
            expect: ${no_rows}
        stop: { slony.fence: { primary: "${primary_server}", services: "${vars.services}", manager: sysv } }
