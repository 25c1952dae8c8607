# The vendor has no procedure for a planned switchover, so this uses Slony-I's LOCK SET and MOVE SET.
runbook: switchover
description: Move the primary role to the other appliance without data loss; both must be up
kind: planned
on_failure: rollback
inputs:
  provider: { type: string, description: "the service provider's primary appliance, for a tenant without depends_on" }
let:
  searches_provider: ${is_tenant && !knows_provider && size(vars.provider_hosts) > 0}
  has_writable_provider: ${provider_state != null && provider_state.rows[0].role != 'subscriber'}
  both: [old.appliance, new.appliance]
  new_server: { name: "${new.appliance.name}", address: "${new.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${slony_password}" }
prechecks:
  - together:
      # Run the final health checks in advance, while the services are still up.
      - include: check_services
        on: "${both}"
        with:
          where: both appliances
          refuse: Correct ports or pages in ${group.name} if ${item} is healthy, because the same check runs after the switchover. Otherwise repair the service
          guard: services
      - include: check_properties
        on: "${both}"
        with: { title: "Check that ${item}.properties lists both appliances", expect: "${lists_primary} && output.contains('${new.appliance.address}')" }
      - include: read_port_use
      - { include: check_origin, with: { refuse: Check the replication state. A database can be switched over only from its origin } }
      # LOCK SET waits for the write transactions of every database on the server, while the services are stopped.
      - name: Check that the primary has no old write transaction
        on: old.appliance
        sql.query:
          connection: fdb
          # The session's process ID comes from pg_locks, because its column in pg_stat_activity differs between versions.
          sql: >-
            select 'pid ' || pid || ' in ' || datname || ' as ' || pg_get_userbyid((session).usesysid) as open_transaction, (session).xact_start::text as since
            from (select pid, pg_stat_get_activity(pid) as session from pg_locks where locktype = 'transactionid' and granted and pid is not null) as writer
            join pg_database on pg_database.oid = (session).datid where (session).xact_start < now() - interval '10 seconds'
            union select 'prepared transaction ' || gid || ' in ' || database, prepared::text
            from pg_prepared_xacts where prepared < now() - interval '10 seconds'
          expect: ${no_rows}
        refuse: Wait for the transaction, or end it on ${old.appliance.name} with pg_terminate_backend(PID) or ROLLBACK PREPARED
        guard: transactions
  # Also fails for a table or sequence outside the set, an unlogged table with rows, and a column that the standby lacks.
  - { name: Check that the standby has caught up, on: old.appliance, slony.caught_up: "${has_caught_up}" }
  - { include: check_provider, with: "${moved_capabilities}", when: knows_provider }
  # Without a known provider, the run updates whichever of the provider's appliances is writable.
  - name: Read whether the fdb of ${item} is writable
    for: "${searches_provider ? vars.provider_hosts : []}"
    when: "!has_writable_provider"
    on: host:${item}
    unreachable: skip
    on_failure: continue
    sql.query: { connection: fdb, sql: "${provider_query}", params: ["_${vars.cluster}", "${old.appliance.name}", "${new.appliance.name}", "${host.name}"] }
    register: provider_state
  - name: Check that the provider's primary responds (if not, start its database and its agent)
    when: searches_provider
    on: old.appliance
    sql.query: { connection: fdb, sql: "select $1::boolean as provider_is_writable", params: ["${has_writable_provider}"], expect: "rows[0].provider_is_writable" }
  - { include: read_jdbc_urls, on: "${both}" }
steps:
  - { include: stop_services, with: { where: both appliances }, on: "${both}" }
  # A missing file fails here, while the run can still be rolled back.
  - { include: reorder_addresses, with: { first: "${new.appliance}" }, on: "${both}" }
  - include: point_diagnose
    on: "${both}"
    with:
      title: Point the diagnose services to the new primary's databases
      to: "${new.appliance}"
      av: "${av_url == null ? null : av_url[host.name]}"
      fdb: "${fdb_url == null ? null : fdb_url[host.name]}"
  # Checks both slons, then runs LOCK SET, SYNC and MOVE SET, or UNLOCK SET if it stops before the move. Runs on the old
  # primary, so that an abort can still unlock the databases if the new primary is lost.
  - name: Move the origin of every database
    on: old.appliance
    slony.move_set: { old_origin: "${this_server}", new_origin: "${new_server}" }
    timeout: 10m
    undo: { slony.move_set: { old_origin: "${new_server}", new_origin: "${this_server}" } }
  - role.transfer: { detach_old: false }
  # As in a permanent failover. If one of these fails, the run starts the services before it halts.
  - { include: av_setup, on: "${both}", with: { to: "${new.appliance}", sequence: av-setup } }
  - include: move_capabilities_with_role
  - { include: start_services, with: { where: both appliances }, on: [new.appliance, old.appliance] }
  - together:
      - { include: check_services, with: { responds: responds again, where: both appliances }, on: [new.appliance, old.appliance] }
  - hook: after_promote
  - { name: Verify replication in the new direction with a test row, on: new.appliance, slony.verify: { subscriber: "${old_server}" } }
