# Teradata Data Mover, "Failover Process" (20.01): "the cluster must be manually switched back to bring the cluster back to the original
# active state". The page does not say how. Here: the copy is tried, the active side is stopped, its repository is copied to the original
# side and compared, and only then does the role move. Data Mover is down for as long as the second copy takes; nothing that was
# acknowledged on the active side is lost. If a step fails before the role moves, the run starts the active side again.
# What the original repository had that the other never got is kept in EPOCH-kept.dump before it is written over.
runbook: switchback
description: Copy the repository back, compare it, and return Data Mover to its original servers
kind: planned
on_failure: rollback
target:
  - expect: candidate.name == vars.home
    because: the original active state is ${vars.home}, and ${candidate.name} is not
vars:
  # What carries the active repository's changes to the other one. A group without it has its sync service alone.
  replication: { connection: repository, subscription: "", slot: "", publication: "", behind_max: 0 }
  # A file in which the epoch is noted for the site's own records, where the group names one. Data Mover does not read it.
  daemon_properties: ""
  # A program on the daemon's host that says what runs, and what it says where nothing does.
  jobs: { argv: [], expect: "" }
  # Whether agents of both sides work for whichever daemon is active.
  shared_agents: false
  # Every table of the repository: how many, their rows, and a checksum that does not depend on the order of the rows.
  contents: >-
    select count(*) as tables, coalesce(sum(rows), 0)::bigint as rows,
    coalesce(md5(string_agg(name || ' ' || rows || ' ' || checksum, ',' order by name collate "C")), 'empty') as checksum from (select name,
    (xpath('//rows/text()', seen))[1]::text::bigint as rows, (xpath('//checksum/text()', seen))[1]::text as checksum from (select
    format('%I.%I', table_schema, table_name) as name, query_to_xml(format('select count(*) as rows,
    coalesce(sum(hashtextextended(t::text, 0)::numeric), 0) as checksum from %I.%I t', table_schema, table_name), false, false, '') as seen
    from information_schema.tables where table_type = 'BASE TABLE' and table_schema not in ('pg_catalog', 'information_schema')) one) every
prechecks:
  - name: The repository answers on the active server
    on: old.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository on ${old.repository.name}, then start this again
  - name: The repository answers on the original server
    on: new.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository on ${new.repository.name}, then start this again
  - name: Baton may switch the subscription of the secondary repository
    when: vars.replication.subscription != ''
    on: old.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: >-
        select pg_has_role(subowner, 'USAGE') as allowed, subslotname = $2 and $3 = any(subpublications) as named from pg_subscription
        where subname = $1 and subdbid = (select oid from pg_database where datname = current_database())
      params: ["${vars.replication.subscription}", "${vars.replication.slot}", "${vars.replication.publication}"]
      expect: size(rows) == 1 && rows[0].allowed && rows[0].named
    refuse: >-
      Write into vars.replication what "select subname, subslotname, subpublications from pg_subscription" says in the secondary
      repository, and let its connection log in as the subscription's owner
  - name: Baton may renew what the primary repository publishes
    when: vars.replication.subscription != ''
    on: new.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: >-
        select (select rolsuper or rolreplication from pg_roles where rolname = current_user) as allowed,
        exists (select 1 from pg_publication where pubname = $1 and pg_has_role(pubowner, 'USAGE')) as published
      params: ["${vars.replication.publication}"]
      expect: rows[0].allowed && rows[0].published
    refuse: >-
      Let the connection of vars.replication log in as the publication's owner, who may replicate. If the publication is gone, set up
      replication as on the first day, by dmcluster
  - name: No job runs
    when: size(vars.jobs.argv) > 0
    on: old.daemon
    exec.check: { argv: "${vars.jobs.argv}", expect: "${vars.jobs.expect}" }
    refuse: Let the jobs end, or stop them. They end with the agents that they run on
    guard: jobs
  - name: Every table of the original repository may be replaced
    on: new.repository
    sql.query:
      connection: repository
      sql: >-
        select count(*) as others from pg_tables where schemaname not in ('pg_catalog', 'information_schema')
        and not pg_has_role(tableowner, 'USAGE')
      expect: rows[0].others == 0
    refuse: Give the tables of the repository on ${new.repository.name} to the user of its connection
steps:
  # Their agents have seen to it already; a copy that somebody writes into is no copy.
  - together:
      - name: Nothing runs on the original servers, the REST service
        on: new.rest
        service.stop: { name: "${vars.services.rest}", manager: "${vars.managers.components}" }
      - name: Nothing runs on the original servers, the Data Mover daemon
        on: new.daemon
        service.stop: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" }
      - name: Nothing runs on the original servers, the agents
        when: "!vars.shared_agents"
        on: new.agent
        unreachable: skip
        service.stop: { name: "${vars.services.agent}", manager: "${vars.managers.components}" }
      - name: Nothing runs on the original servers, ActiveMQ
        on: new.activemq
        service.stop: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" }
      - name: Nothing runs on the original servers, the bundled DSA
        when: vars.dsa
        on: new.daemon
        service.stop: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
  - together:
      - name: Synchronization does not run, on the original server
        on: new.repository
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
      - name: Synchronization does not run, on the active server
        on: old.repository
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
      - name: The subscription of the secondary repository is disabled
        when: vars.replication.subscription != ''
        on: old.repository
        retry: { attempts: 3, delay: 1s }
        sql.exec:
          connection: "${vars.replication.connection}"
          statements: [{ sql: 'alter subscription "${vars.replication.subscription}" disable' }]
          unless: { sql: select not exists (select 1 from pg_subscription where subname = $1 and subenabled), params: ["${vars.replication.subscription}"] }

  # Under a passing name first, then in its place unless one is there: a second attempt must not write over what the first one kept.
  - name: Save the repository of the original server as it was left
    on: new.repository
    exec.run:
      argv: ["${vars.programs.pg_dump}", --no-password, --host, "${host.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --format, custom, --file, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-kept.part", "${vars.repository.database}"]
      environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}" }
      repeatable: true
    timeout: 1h
  - name: Keep it
    on: new.repository
    exec.run:
      argv: [/bin/mv, --no-clobber, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-kept.part", "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-kept.dump"]
      creates: "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-kept.dump"
  # If EPOCH-kept.dump existed already, the new dump is still under its temporary name, where the next run would overwrite it.
  - name: Keep the dump of a repeated switchback under another name
    on: new.repository
    exec.run:
      argv: [/bin/mv, --backup=numbered, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-kept.part", "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-kept-again.dump"]
      environment: { LC_ALL: C }
      expect: exit_code == 0 || stderr.contains('No such file')
      repeatable: true
  # What can go wrong with it goes wrong now: room, rights, versions.
  - name: Try the copy while Data Mover still works
    on: new.repository
    exec.run:
      argv: ["${vars.programs.pg_dump}", --no-password, --host, "${old.repository.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --no-publications, --no-subscriptions, --format, custom, --file, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-active.dump", "${vars.repository.database}"]
      environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}" }
      repeatable: true
    timeout: 4h
  # A missing role, extension or right stops pg_restore here, and not when everything is down. Nobody uses this repository, and what it
  # held is kept.
  - name: Try to restore the copy while Data Mover still works
    on: new.repository
    overwrites_data: true
    saved_to: "${group.epoch}-kept.dump in the directory vars.copies of ${new.repository.name}"
    exec.run:
      argv: ["${vars.programs.pg_restore}", --no-password, --host, "${host.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --dbname, "${vars.repository.database}", --clean, --if-exists, --single-transaction, --exit-on-error, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-active.dump"]
      environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}", PGOPTIONS: "-c lock_timeout=60s" }
      repeatable: true
    timeout: 4h
  - name: The contents of both repositories can be read for the comparison
    on: [old.repository, new.repository]
    sql.query: { connection: repository, sql: "${vars.contents}", expect: "size(rows) == 1 && rows[0].tables > 0" }
    timeout: 1h

  # From here Data Mover is down.
  - together:
      - name: Stop the REST service on the active server
        on: old.rest
        service.stop: { name: "${vars.services.rest}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.rest}", manager: "${vars.managers.components}" } }
      - name: Stop the Data Mover daemon on the active server
        on: old.daemon
        service.stop: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" } }
      - name: Stop the agents on the active servers
        when: "!vars.shared_agents"
        on: old.agent
        unreachable: skip
        service.stop: { name: "${vars.services.agent}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.agent}", manager: "${vars.managers.components}" } }
  - together:
      - name: Stop the bundled DSA on the active server
        when: vars.dsa
        on: old.daemon
        service.stop: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" } }
      - name: Stop ActiveMQ on the active server
        on: old.activemq
        service.stop: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" } }
  - name: Copy the repository of the active server to the original server
    on: new.repository
    exec.run:
      argv: ["${vars.programs.pg_dump}", --no-password, --host, "${old.repository.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --no-publications, --no-subscriptions, --format, custom, --file, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-active.dump", "${vars.repository.database}"]
      environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}" }
      repeatable: true
    timeout: 4h
  # Whole or not at all. Whoever holds a table open for more than a minute makes it fail, and it says so.
  - together:
      - name: Put the copy in the place of the original server's repository
        on: new.repository
        overwrites_data: true
        saved_to: "${group.epoch}-kept.dump in the directory vars.copies of ${new.repository.name}"
        exec.run:
          argv: ["${vars.programs.pg_restore}", --no-password, --host, "${host.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --dbname, "${vars.repository.database}", --clean, --if-exists, --single-transaction, --exit-on-error, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-active.dump"]
          environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}", PGOPTIONS: "-c lock_timeout=60s" }
          repeatable: true
        timeout: 4h
      - name: What the repository of the active server holds, tables, rows and checksum
        on: old.repository
        sql.query: { connection: repository, sql: "${vars.contents}", expect: "size(rows) == 1 && rows[0].tables > 0" }
        timeout: 1h
        register: active
      - name: Which tables the secondary repository subscribes to
        when: vars.replication.subscription != ''
        on: old.repository
        sql.query:
          connection: "${vars.replication.connection}"
          sql: >-
            select coalesce(json_agg(format('%I.%I', nspname, relname) order by nspname, relname), '[]')::text as tables from pg_subscription_rel
            join pg_subscription on pg_subscription.oid = srsubid join pg_class on pg_class.oid = srrelid
            join pg_namespace on pg_namespace.oid = relnamespace where subname = $1
          params: ["${vars.replication.subscription}"]
        register: subscribed
  - name: The repository of the original server holds the same
    on: new.repository
    sql.query:
      connection: repository
      sql: "${vars.contents}"
      expect: "rows[0].tables == ${active.rows[0].tables} && rows[0].rows == ${active.rows[0].rows} && rows[0].checksum == '${active.rows[0].checksum}'"
    timeout: 1h
  # Restoring has taken the tables out of the publication, and what it has written must not be sent: the other side has it. So the list of
  # tables comes from there, and the slot begins anew.
  - name: The primary repository publishes them again
    when: vars.replication.subscription != ''
    on: new.repository
    sql.exec:
      connection: "${vars.replication.connection}"
      statements:
        - sql: select set_config('baton.publication', $1, true), set_config('baton.tables', $2, true)
          params: ["${vars.replication.publication}", "${subscribed.rows[0].tables}"]
        - sql: >-
            do $do$ declare one text; begin
            for one in select json_array_elements_text(current_setting('baton.tables')::json) loop
            if not exists (select 1 from pg_publication_tables where pubname = current_setting('baton.publication')
            and format('%I.%I', schemaname, tablename) = one) then
            execute format('alter publication %I add table %s', current_setting('baton.publication'), one);
            end if; end loop; end $do$
      repeatable: true
  - name: The primary repository sends what it takes from here on
    when: vars.replication.subscription != ''
    on: new.repository
    retry: { attempts: 5, delay: 2s }
    sql.exec:
      connection: "${vars.replication.connection}"
      statements:
        - { sql: select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = $1, params: ["${vars.replication.slot}"] }
        - { sql: "select pg_create_logical_replication_slot($1, 'pgoutput')", params: ["${vars.replication.slot}"] }
      repeatable: true
  - name: The original side is a good standby again
    role.rejoined: { member: "${new.name}" }

  - name: Note that the secondary server is standby
    when: vars.daemon_properties != ''
    on: old.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: standby }
    undo:
      file.restore: { path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}" }
  - role.transfer: { detach_old: false }

  - name: Note that the primary server is active, and the epoch
    when: vars.daemon_properties != ''
    on: new.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: active, cluster.epoch: "${string(group.epoch + 1)}" }
  # A start is tried again: where no coordinator answers just after the role has come, the agent stops what it may not yet let run.
  - name: Start ActiveMQ on the primary server
    on: new.activemq
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.activemq}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
  # One agent that does not start is no reason to stay down: the daemon works with those that do, and the record says which did not.
  - together:
      - name: Start the bundled DSA on the primary server
        when: vars.dsa
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: Start the agents on the primary servers
        on: new.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: Start the Data Mover daemon on the primary server
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
  - name: Start the REST service on the primary server
    on: new.rest
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.rest}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
  - name: Synchronization runs again, from the primary server to the secondary one
    on: new.repository
    retry: { attempts: 5, delay: 2s }
    service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  - name: The subscription of the secondary repository is enabled
    when: vars.replication.subscription != ''
    on: old.repository
    retry: { attempts: 5, delay: 2s }
    sql.exec:
      connection: "${vars.replication.connection}"
      statements: [{ sql: 'alter subscription "${vars.replication.subscription}" enable' }]
      unless: { sql: select exists (select 1 from pg_subscription where subname = $1 and subenabled), params: ["${vars.replication.subscription}"] }
  - name: Read the WAL position of the primary repository
    when: vars.replication.subscription != ''
    on: new.repository
    sql.query: { connection: "${vars.replication.connection}", sql: "select pg_current_wal_flush_lsn()::text as lsn" }
    register: written
  # An active slot proves nothing: an apply worker that fails on a conflict connects again and again.
  - name: Wait for the secondary repository to confirm that position
    when: vars.replication.subscription != ''
    on: new.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: select active, confirmed_flush_lsn >= $2::text::pg_lsn as confirmed from pg_replication_slots where slot_name = $1
      params: ["${vars.replication.slot}", "${written.rows[0].lsn}"]
      expect: size(rows) == 1 && rows[0].active && rows[0].confirmed
      wait: true
    timeout: 10m
  # What was started may have been stopped since: an agent that is started again and hears no coordinator for a second stops what is
  # exclusive. Where it still runs nothing happens.
  - together:
      - name: ActiveMQ still runs, or is started again
        on: new.activemq
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.activemq}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
      - name: The bundled DSA still runs, or is started again
        when: vars.dsa
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: The agents still run, or are started again
        on: new.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: The Data Mover daemon still runs, or is started again
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
      - name: The REST service still answers, or is started again
        on: new.rest
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.rest}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
      - name: Synchronization still runs, or is started again
        on: new.repository
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  # The original active state: from here on Baton fails over by itself again.
  - automatic.rearm: {}
