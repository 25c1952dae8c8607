# Teradata Data Mover, "Failover Process" (20.01): "the cluster must be manually switched back to bring the cluster back
# to the original active state". The page does not say how. This runbook tests the copy, stops the active side, copies
# its repository to the original side, compares both, and only then moves the role. Data Mover is down during the second
# copy. No write acknowledged on the active side is lost. If a step fails before the role moves, the run restarts the
# active side.
# Unreplicated data in the original repository is saved in EPOCH-kept.dump before it is overwritten.
runbook: switchback
description: Copy the repository back, compare it, and return Data Mover to its original servers
kind: planned
on_failure: rollback
target:
  - expect: candidate.name == vars.home
    because: switchback returns to the originally active member ${vars.home}, not to ${candidate.name}
vars:
  # Logical replication from the active repository to the standby. Without it, the group uses only its sync service.
  replication: { connection: repository, subscription: "", slot: "", publication: "", behind_max: 0 }
  # Optional file in which the epoch is recorded for the site's own use. Data Mover does not read it.
  daemon_properties: ""
  # A command on the daemon's host that lists running jobs, and the condition that means none are running.
  jobs: { argv: [], expect: "" }
  # Whether the agents of both sides serve whichever daemon is active.
  shared_agents: false
  # Summarises all tables of the repository: table count, row count, and a checksum that does not depend on row order.
  contents: >-
    select count(*) as tables, coalesce(sum(rows), 0)::bigint as rows,
    coalesce(md5(string_agg(name || ' ' || rows || ' ' || checksum, ',' order by name collate "C")), 'empty') as checksum from (select name,
    (xpath('//rows/text()', seen))[1]::text::bigint as rows, (xpath('//checksum/text()', seen))[1]::text as checksum from (select
    format('%I.%I', table_schema, table_name) as name, query_to_xml(format('select count(*) as rows,
    coalesce(sum(hashtextextended(t::text, 0)::numeric), 0) as checksum from %I.%I t', table_schema, table_name), false, false, '') as seen
    from information_schema.tables where table_type = 'BASE TABLE' and table_schema not in ('pg_catalog', 'information_schema')) one) every
prechecks:
  - name: Check that the repository responds on the active server
    on: old.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository on ${old.repository.name}, then start this again
  - name: Check that the repository responds on the original server
    on: new.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" }
    refuse: Start the repository on ${new.repository.name}, then start this again
  - name: Check that Baton may alter the secondary repository's subscription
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
      Set vars.replication to the result of "select subname, subslotname, subpublications from pg_subscription" in the secondary
      repository, and make its connection log in as the subscription's owner
  - name: Check that Baton may alter the primary repository's publication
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
      Make the vars.replication connection log in as the publication's owner, with the REPLICATION attribute. If the publication is missing,
      set up replication again with dmcluster
  - name: Check that no job is running
    when: size(vars.jobs.argv) > 0
    on: old.daemon
    exec.check: { argv: "${vars.jobs.argv}", expect: "${vars.jobs.expect}" }
    refuse: Wait for the jobs to finish, or stop them. Stopping the agents would terminate them
    guard: jobs
  - name: Check that Baton may replace every table of the original repository
    on: new.repository
    sql.query:
      connection: repository
      sql: >-
        select count(*) as others from pg_tables where schemaname not in ('pg_catalog', 'information_schema')
        and not pg_has_role(tableowner, 'USAGE')
      expect: rows[0].others == 0
    refuse: Make the connection's user the owner of the repository's tables on ${new.repository.name}
steps:
  # The Baton agents should have stopped these already. Nothing may write to the repository while it is replaced.
  - together:
      - name: Stop the REST service on the original server
        on: new.rest
        service.stop: { name: "${vars.services.rest}", manager: "${vars.managers.components}" }
      - name: Stop the Data Mover daemon on the original server
        on: new.daemon
        service.stop: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" }
      - name: Stop the agents on the original servers
        when: "!vars.shared_agents"
        on: new.agent
        unreachable: skip
        service.stop: { name: "${vars.services.agent}", manager: "${vars.managers.components}" }
      - name: Stop ActiveMQ on the original server
        on: new.activemq
        service.stop: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" }
      - name: Stop the bundled DSA on the original server
        when: vars.dsa
        on: new.daemon
        service.stop: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
  - together:
      - name: Stop synchronization on the original server
        on: new.repository
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
      - name: Stop synchronization on the active server
        on: old.repository
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
      - name: Disable the secondary repository's subscription
        when: vars.replication.subscription != ''
        on: old.repository
        retry: { attempts: 3, delay: 1s }
        sql.exec:
          connection: "${vars.replication.connection}"
          statements: [{ sql: 'alter subscription "${vars.replication.subscription}" disable' }]
          unless: { sql: select not exists (select 1 from pg_subscription where subname = $1 and subenabled), params: ["${vars.replication.subscription}"] }

  # Dump to a temporary name, then rename unless the target exists: a second attempt must not overwrite the first dump.
  - name: Dump the original server's repository
    on: new.repository
    exec.run:
      argv: ["${vars.programs.pg_dump}", --no-password, --host, "${host.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --format, custom, --file, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-kept.part", "${vars.repository.database}"]
      environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}" }
      repeatable: true
    timeout: 1h
  - name: Rename the dump to its final name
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
  # Detects problems with disk space, permissions or versions before the outage.
  - name: Test the dump while Data Mover is still running
    on: new.repository
    exec.run:
      argv: ["${vars.programs.pg_dump}", --no-password, --host, "${old.repository.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --no-publications, --no-subscriptions, --format, custom, --file, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-active.dump", "${vars.repository.database}"]
      environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}" }
      repeatable: true
    timeout: 4h
  # A missing role, extension or privilege fails pg_restore here instead of during the outage. This repository is
  # unused, and its data has been saved.
  - name: Test the restore while Data Mover is still running
    on: new.repository
    overwrites_data: true
    saved_to: "${group.epoch}-kept.dump in the directory vars.copies of ${new.repository.name}"
    exec.run:
      argv: ["${vars.programs.pg_restore}", --no-password, --host, "${host.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --dbname, "${vars.repository.database}", --clean, --if-exists, --single-transaction, --exit-on-error, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-active.dump"]
      environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}", PGOPTIONS: "-c lock_timeout=60s" }
      repeatable: true
    timeout: 4h
  - name: Test the checksum query on both repositories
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
  # Runs in a single transaction. Fails with a lock timeout if a session locks a table for more than a minute.
  - together:
      - name: Restore the copy over the original server's repository
        on: new.repository
        overwrites_data: true
        saved_to: "${group.epoch}-kept.dump in the directory vars.copies of ${new.repository.name}"
        exec.run:
          argv: ["${vars.programs.pg_restore}", --no-password, --host, "${host.address}", --port, "${string(vars.ports.repository)}", --username, "${vars.repository.user}", --dbname, "${vars.repository.database}", --clean, --if-exists, --single-transaction, --exit-on-error, "${has(host.vars.copies) ? host.vars.copies : vars.copies}/${group.epoch}-active.dump"]
          environment: { PGPASSWORD: "${secret('data-mover-repository')}", PGCONNECT_TIMEOUT: "10", PGSSLMODE: "${vars.repository.sslmode}", PGSSLROOTCERT: "${vars.repository.ca_file}", PGOPTIONS: "-c lock_timeout=60s" }
          repeatable: true
        timeout: 4h
      - name: Read the table count, row count and checksum of the active repository
        on: old.repository
        sql.query: { connection: repository, sql: "${vars.contents}", expect: "size(rows) == 1 && rows[0].tables > 0" }
        timeout: 1h
        register: active
      - name: List the tables that the secondary repository subscribes to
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
  - name: Verify that the original repository matches the active one
    on: new.repository
    sql.query:
      connection: repository
      sql: "${vars.contents}"
      expect: "rows[0].tables == ${active.rows[0].tables} && rows[0].rows == ${active.rows[0].rows} && rows[0].checksum == '${active.rows[0].checksum}'"
    timeout: 1h
  # The restore removed the tables from the publication, and its writes must not be replicated because the other side
  # has them. So the table list comes from the subscriber, and the slot is recreated.
  - name: Add the tables to the primary repository's publication again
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
  - name: Recreate the replication slot on the primary repository
    when: vars.replication.subscription != ''
    on: new.repository
    retry: { attempts: 5, delay: 2s }
    sql.exec:
      connection: "${vars.replication.connection}"
      statements:
        - { sql: select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = $1, params: ["${vars.replication.slot}"] }
        - { sql: "select pg_create_logical_replication_slot($1, 'pgoutput')", params: ["${vars.replication.slot}"] }
      repeatable: true
  - name: Mark the original side as rejoined
    role.rejoined: { member: "${new.name}" }

  - name: Record that the secondary server is standby
    when: vars.daemon_properties != ''
    on: old.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: standby }
    undo:
      file.restore: { path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}" }
  - role.transfer: { detach_old: false }

  - name: Record the epoch and that the primary server is active
    when: vars.daemon_properties != ''
    on: new.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: active, cluster.epoch: "${string(group.epoch + 1)}" }
  # Starts are retried: if no coordinator responds right after the role transfer, the agent stops components that it may
  # not run yet.
  - name: Start ActiveMQ on the primary server
    on: new.activemq
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.activemq}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
  # A failed agent does not block the start: the daemon uses the others, and the run records the failure.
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
  - name: Restart synchronization from the primary server to the secondary
    on: new.repository
    retry: { attempts: 5, delay: 2s }
    service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  - name: Enable the secondary repository's subscription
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
  # The services may have been stopped since: a restarted Baton agent that reaches no coordinator within a second stops
  # exclusive components. Services that are still running are not affected.
  - together:
      - name: Ensure that ActiveMQ is still running
        on: new.activemq
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.activemq}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
      - name: Ensure that the bundled DSA is still running
        when: vars.dsa
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: Ensure that the agents are still running
        on: new.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: Ensure that the Data Mover daemon is still running
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
      - name: Ensure that the REST service is still running
        on: new.rest
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.rest}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
      - name: Ensure that synchronization is still running
        on: new.repository
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
  # The original active state is restored, so automatic failover is enabled again.
  - automatic.rearm: {}
