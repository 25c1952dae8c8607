# The vendor says: "the cluster must be manually switched back to bring the cluster back to the original active state",
# but not how. This runbook tests the copy, stops the active side, copies its repository to the original side, compares
# both, and only then moves the role. Data Mover is down during the second copy. No write acknowledged on the active
# side is lost. If a step fails before the role moves, the run restarts the active side.
# Unreplicated data in the original repository is saved in EPOCH-kept.dump before it is overwritten.
runbook: switchback
description: Copy the repository back, compare it, and return Data Mover to its original servers
kind: planned
on_failure: rollback
target:
  - expect: candidate.name == vars.home
    because: switchback returns to the originally active member ${vars.home}, not to ${candidate.name}
let:
  active_side: { member: old, title: active }
  original_side: { member: new, title: original }
  # The names of the same sides in the original active state.
  primary: { member: new, title: primary }
  secondary: { member: old, title: secondary }
  dump_prefix: "${host.vars.local_copies}/${group.epoch}"
  port: "${string(vars.ports.repository)}"
  user: "${vars.repository.user}"
  database: "${vars.repository.database}"
  # Summarises all tables of the repository: table count, row count, and a checksum that does not depend on row order.
  contents: >-
    select count(*) as tables, coalesce(sum(rows), 0)::bigint as rows,
    coalesce(md5(string_agg(name || ' ' || rows || ' ' || checksum, ',' order by name collate "C")), 'empty') as checksum from (select name,
    (xpath('//rows/text()', seen))[1]::text::bigint as rows, (xpath('//checksum/text()', seen))[1]::text as checksum from (select
    format('%I.%I', table_schema, table_name) as name, query_to_xml(format('select count(*) as rows,
    coalesce(sum(hashtextextended(t::text, 0)::numeric), 0) as checksum from %I.%I t', table_schema, table_name), false, false, '') as seen
    from information_schema.tables where table_type = 'BASE TABLE' and table_schema not in ('pg_catalog', 'information_schema')) one) every
  all_tables: >-
    select format('%I.%I', table_schema, table_name) as name from information_schema.tables
    where table_type = 'BASE TABLE' and table_schema not in ('pg_catalog', 'information_schema')
  kept_dump: "${group.epoch}-kept.dump in the directory vars.copies of ${new.repository.name}"
  read_contents: { connection: repository, sql: "${contents}", expect: "size(rows) == 1 && rows[0].tables > 0" }
  libpq:
    PGPASSWORD: "${db_password}"
    PGCONNECT_TIMEOUT: "10"
    PGSSLMODE: "${vars.repository.sslmode}"
    PGSSLROOTCERT: "${vars.repository.ca_file}"
blocks:
  dump_active:
    params: [title]
    steps:
      - name: "${title}"
        on: new.repository
        timeout: 4h
        exec.run:
          argv: ["${vars.programs.pg_dump}", --no-password, --host, "${old.repository.address}", --port, "${port}", --username, "${user}",
            --no-publications, --no-subscriptions, --format, custom, --file, "${dump_prefix}-active.dump", "${database}"]
          environment: "${libpq}"
          repeatable: true
  drop_extra_tables:
    steps:
      - name: List the tables of the active repository
        on: old.repository
        sql.query:
          connection: repository
          sql: select coalesce(json_agg(name), '[]')::text as names from (${all_tables}) own
        register: tables
      # pg_restore --clean replaces only the tables that are in the dump.
      - name: Drop the original repository's tables that the active one lacks
        on: new.repository
        overwrites_data: true
        saved_to: "${kept_dump}"
        sql.exec:
          connection: repository
          statements:
            - { sql: "select set_config('baton.tables', $1, true), set_config('lock_timeout', '60s', true)", params: ["${tables.rows[0].names}"] }
            - sql: >-
                do $do$ declare one text; begin
                for one in ${all_tables} except select json_array_elements_text(current_setting('baton.tables')::json) loop
                execute format('drop table if exists %s cascade', one); end loop; end $do$
          repeatable: true
  # Runs in a single transaction. Fails with a lock timeout if a session locks a table for more than a minute.
  restore:
    params: [title]
    steps:
      - name: "${title}"
        on: new.repository
        timeout: 4h
        overwrites_data: true
        saved_to: "${kept_dump}"
        exec.run:
          argv: ["${vars.programs.pg_restore}", --no-password, --host, "${host.address}", --port, "${port}", --username, "${user}",
            --dbname, "${database}", --clean, --if-exists, --single-transaction, --exit-on-error, "${dump_prefix}-active.dump"]
          environment:
            PGPASSWORD: "${libpq.PGPASSWORD}"
            PGCONNECT_TIMEOUT: "${libpq.PGCONNECT_TIMEOUT}"
            PGSSLMODE: "${libpq.PGSSLMODE}"
            PGSSLROOTCERT: "${libpq.PGSSLROOTCERT}"
            PGOPTIONS: "-c lock_timeout=60s"
          repeatable: true
prechecks:
  - { include: check_repository, with: { side: "${active_side}", server: "${old.repository.name}" } }
  - { include: check_repository, with: { side: "${original_side}", server: "${new.repository.name}" } }
  - { include: check_replication_privileges, with: { publisher: new.repository, subscriber: old.repository } }
  - include: check_jobs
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
      - { include: stop, with: { service: "${rest}", side: "${original_side}", undo: null } }
      - { include: stop, with: { service: "${daemon}", side: "${original_side}", undo: null } }
      - { include: stop_agents, with: { side: "${original_side}", undo: null }, when: "!vars.shared_agents" }
      - { include: stop, with: { service: "${activemq}", side: "${original_side}", undo: null } }
      - { include: stop, with: { service: "${dsa}", side: "${original_side}", undo: null }, when: vars.dsa }
  - together:
      - { include: stop, with: { service: "${sync}", side: "${original_side}", undo: null } }
      - { include: stop, with: { service: "${sync}", side: "${active_side}", undo: null } }
      - { include: disable_subscription, on: old.repository }

  # Dump to a temporary name, then rename unless the target exists: a second attempt must not overwrite the first dump.
  - name: Dump the original server's repository
    on: new.repository
    timeout: 1h
    exec.run:
      argv: ["${vars.programs.pg_dump}", --no-password, --host, "${host.address}", --port, "${port}", --username, "${user}",
        --format, custom, --file, "${dump_prefix}-kept.part", "${database}"]
      environment: "${libpq}"
      repeatable: true
  - name: Rename the dump to its final name
    on: new.repository
    exec.run:
      argv: [/bin/mv, --no-clobber, "${dump_prefix}-kept.part", "${dump_prefix}-kept.dump"]
      creates: "${dump_prefix}-kept.dump"
  # If EPOCH-kept.dump existed already, the new dump is still under its temporary name, where the next run would overwrite it.
  - name: Keep the dump of a repeated switchback under another name
    on: new.repository
    exec.run:
      argv: [/bin/mv, --backup=numbered, "${dump_prefix}-kept.part", "${dump_prefix}-kept-again.dump"]
      environment: { LC_ALL: C }
      expect: exit_code == 0 || stderr.contains('No such file')
      repeatable: true
  # Detects problems with disk space, permissions or versions before the outage.
  - { include: dump_active, with: { title: Test the dump while Data Mover is still running } }
  - include: drop_extra_tables
  # A missing role, extension or privilege fails pg_restore here instead of during the outage. This repository is
  # unused, and its data has been saved.
  - { include: restore, with: { title: Test the restore while Data Mover is still running } }
  - { name: Test the checksum query on both repositories, on: [old.repository, new.repository], timeout: 1h, sql.query: "${read_contents}" }

  # From here Data Mover is down. The tests above can take hours, so clients are stopped only now.
  - hook: before_stop
  - together:
      - { include: stop, with: { service: "${rest}", side: "${active_side}" } }
      - { include: stop, with: { service: "${daemon}", side: "${active_side}" } }
      - { include: stop_agents, with: { side: "${active_side}" }, when: "!vars.shared_agents" }
  - together:
      - { include: stop, with: { service: "${dsa}", side: "${active_side}" }, when: vars.dsa }
      - { include: stop, with: { service: "${activemq}", side: "${active_side}" } }
  - { include: dump_active, with: { title: Copy the repository of the active server to the original server } }
  - together:
      - { include: restore, with: { title: Restore the copy over the original server's repository } }
      - name: Read the table count, row count and checksum of the active repository
        on: old.repository
        sql.query: "${read_contents}"
        timeout: 1h
        register: active
      - name: List the tables that the secondary repository subscribes to
        when: replicates
        on: old.repository
        sql.query:
          sql: >-
            select coalesce(json_agg(format('%I.%I', nspname, relname) order by nspname, relname), '[]')::text as tables from pg_subscription_rel
            join pg_subscription on pg_subscription.oid = srsubid join pg_class on pg_class.oid = srrelid
            join pg_namespace on pg_namespace.oid = relnamespace where subname = $1
          params: ["${subscription}"]
        register: subscribed
  - name: Verify that the original repository matches the active one
    on: new.repository
    sql.query:
      connection: repository
      sql: "${contents}"
      expect: "rows[0].tables == ${active.rows[0].tables} && rows[0].rows == ${active.rows[0].rows} && rows[0].checksum == '${active.rows[0].checksum}'"
    timeout: 1h
  # The restore removed the tables from the publication, and its writes must not be replicated because the other side
  # has them. So the table list comes from the subscriber, and the slot is recreated.
  - name: Add the tables to the primary repository's publication again
    when: replicates
    on: new.repository
    sql.exec:
      statements:
        - sql: select set_config('baton.publication', $1, true), set_config('baton.tables', $2, true)
          params: ["${publication}", "${subscribed.rows[0].tables}"]
        - sql: >-
            do $do$ declare one text; begin
            for one in select json_array_elements_text(current_setting('baton.tables')::json) loop
            if not exists (select 1 from pg_publication_tables where pubname = current_setting('baton.publication')
            and format('%I.%I', schemaname, tablename) = one) then
            execute format('alter publication %I add table %s', current_setting('baton.publication'), one);
            end if; end loop; end $do$
      repeatable: true
  - name: Recreate the replication slot on the primary repository
    when: replicates
    on: new.repository
    retry: "${start_retry}"
    sql.exec:
      statements:
        - { sql: select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = $1, params: ["${slot}"] }
        - { sql: "select pg_create_logical_replication_slot($1, 'pgoutput')", params: ["${slot}"] }
      repeatable: true
  - name: Mark the original side as rejoined
    role.rejoined: { member: "${new.name}" }
  - { include: record_standby, with: { side: "${secondary}" } }
  - role.transfer: { detach_old: false }

  - { include: record_active, with: { side: "${primary}" } }
  - { include: start_data_mover, with: { side: "${primary}" } }
  - { include: synchronize, with: { side: "${primary}", subscriber: old.repository, verb: Restart } }
  - { include: ensure_all_running, with: { side: "${primary}" } }
  # The original active state is restored, so automatic failover is enabled again.
  - automatic.rearm: {}
