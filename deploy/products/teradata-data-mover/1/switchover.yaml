# The vendor describes no planned move. This runbook ends in the same state as a failover, but moves the role only after
# it has compared the repositories. Replication runs in one direction only, so the way back is switchback.
runbook: switchover
description: Move Data Mover to the secondary servers without data loss
kind: planned
on_failure: rollback
target:
  - expect: candidate.name != vars.home
    because: >-
      the way back to ${vars.home} is "baton run ${group.name} switchback", or --runbook ${group.name}=switchback in a site move
let:
  primary: { member: old, title: primary }
  secondary: { member: new, title: secondary }
  replicated_contents: { sql: "${contents} where name not in (select json_array_elements_text($1::text::json))", params: ["${unreplicated.rows[0].names}"] }
prechecks:
  - { include: check_repository, with: { side: "${primary}", server: "${old.repository.name}" } }
  - { include: check_repository, with: { side: "${secondary}", server: "${new.repository.name}" } }
  - { include: check_replication_privileges, with: { publisher: old.repository, subscriber: new.repository } }
  # A running job is normal, and must not fail the periodic readiness check.
  - { include: check_jobs, with: { holds: later } }
steps:
  - name: List the ignored and unlogged tables, which are not compared
    on: old.repository
    sql.query:
      sql: >-
        select ($1::jsonb || coalesce(jsonb_agg(format('%I.%I', nspname, relname)), '[]'))::text as names
        from pg_class join pg_namespace n on n.oid = relnamespace where relkind = 'r' and relpersistence = 'u'
      params: ["${vars.replication.ignore_tables}"]
    register: unreplicated
  - hook: before_stop
  - { include: stop_data_mover, with: { side: "${primary}" } }
  - { include: wait_for_subscriber, on: old.repository, with: { within: 2m } }
  - together:
      - { include: stop, with: { service: "${sync}", side: "${primary}" } }
      - { include: disable_subscription, on: new.repository, with: { undo: "${enable_again}" } }
  - on: old.repository
    together:
      - name: Read the table count, row count and checksum of the active repository
        sql.query: { connection: repository, sql: "${replicated_contents.sql}", params: "${replicated_contents.params}", expect: "${has_tables}" }
        timeout: 1h
        register: active
      - name: Read the sequences of the active repository
        sql.query:
          connection: repository
          sql: >-
            select coalesce(json_object_agg(format('%I.%I', schemaname, sequencename), last_value), '{}')::text as positions
            from pg_sequences where last_value is not null and schemaname !~ '^pg_'
        register: sequences
  # Replication does not notice a row that was changed directly in the secondary repository.
  - { include: verify_contents, with: { side: "${secondary}", sql: "${replicated_contents.sql}", params: "${replicated_contents.params}" } }
  # Logical replication does not carry sequences.
  - name: Copy the sequences to the secondary repository
    on: new.repository
    sql.exec:
      connection: repository
      statements:
        - { sql: "select setval(key::regclass, value::bigint) from json_each_text($1::text::json)", params: ["${sequences.rows[0].positions}"] }
      repeatable: true
  - { include: record_standby, with: { side: "${primary}" } }
  - role.transfer: { detach_old: true, because: "switched over from ${old.name}: ${until_switchback}" }

  - { include: record_active, with: { side: "${secondary}" } }
  - { include: start_data_mover, with: { side: "${secondary}" } }
  - { include: ensure_data_mover_running, with: { side: "${secondary}" } }
