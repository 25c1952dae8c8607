# The vendor's "Enable Write Operations on the Secondary Database".
# The primary appliance is lost. Makes the secondary's databases writable and points its services to them.
# deploy/products/horizon-daas/README.md maps every sentence of the vendor's page to a step, and explains why some run earlier.
runbook: failover
description: Enable write operations on the secondary appliance after the primary is lost
kind: forced
inputs:
  copy_database: { type: boolean, default: false, description: "copy the old primary's data before the services start; its databases must still be readable" }
  permanent: { type: boolean, default: false, description: "promote the secondary permanently in the same outage" }
  provider: { type: string, description: "the service provider's primary appliance; required for a tenant with permanent=true" }
let:
  promotion: "${moved_capabilities}"
  provider_primary: "host:${provider_host == null ? new.appliance.name : provider_host}"
require:
  - expect: "!input.permanent || provider_host != null || !is_tenant"
    because: "the capabilities of a tenant's appliances are in the service provider's fdb: specify its primary appliance with -i provider=HOST"
prechecks:
  - name: Check that the secondary's database is running
    on: new.appliance
    # Its agent may still be reconnecting after the loss of a coordinator. The other prechecks wait for it.
    unreachable: skip
    sql.query: { connection: fdb, sql: select 1 as one, expect: "${answers}" }
    refuse: Start PostgreSQL on ${new.appliance.name} first, or restart it if it hangs
    guard: database
  # Later rows are lost unless the primary comes back.
  - { name: Read the secondary's replication lag, on: new.appliance, slony.state: {} }
  # Paths that Baton creates later contain no password. If the current paths contain one, the password file is untested,
  # and an operator should check it.
  - name: Check that Slony's paths contain no passwords
    on: new.appliance
    sql.query:
      connection: fdb
      sql: select count(*) as passwords from _${vars.cluster}.sl_path where pa_conninfo like '%password%'
      expect: rows[0].passwords == 0
    on_failure: continue
  # If this fails, the address is removed from every list that contains it, and an operator should review the file afterwards.
  - include: check_properties
    with: { title: "Check that the secondary's ${item}.properties lists the primary's address", refuse: null, guard: null }
    on: new.appliance
    on_failure: continue
  - { include: read_jdbc_urls, on: new.appliance, on_failure: continue }
  - { name: Check that the primary's databases are readable, on: new.appliance, when: input.copy_database, slony.origin: { server: "${old_server}" } }
  # Otherwise a full disk would be detected only after the drop, during the outage.
  - name: Read the size of the secondary's databases
    on: new.appliance
    when: input.copy_database
    sql.query:
      connection: fdb
      sql: select coalesce(sum(pg_database_size(datname)), 0)::bigint as bytes from pg_database where position('"' || datname || '"' in $1) > 0
      params: ["databases ${vars.databases}"]
    register: held
  - name: Check that there is enough disk space for a dump
    on: new.appliance
    when: input.copy_database
    host.room: { path: "${vars.dumps}", free: "${held.rows[0].bytes}" }
  - include: check_provider
    with: "${promotion}"
    when: input.permanent && provider_host != null && (is_tenant || provider_host != new.appliance.name)
  # The provider's own group has no "provider" role, so "on" cannot refer to it.
  - include: check_provider_not_replaced
    with: "${promotion}"
    on: "host:${item}"
    for: "${input.permanent ? vars.provider_hosts.filter(name, name != provider_host) : []}"
  - { include: check_appliance_names, with: "${promotion}", on: "${provider_primary}", when: input.permanent }
steps:
  - together:
      - { include: stop_services, with: { where: "the primary appliance, if it is accessible" }, on: old.appliance, unreachable: skip }
      # The secondary's services write to the primary's databases too.
      - { include: stop_services, with: { where: the secondary appliance before the last rows are replicated }, on: new.appliance, when: input.copy_database }
  # Not in the vendor's procedure: replication takes seconds, whereas a dump takes hours. Anything still missing is copied below.
  - name: Wait for the secondary to catch up with the primary's databases
    on: new.appliance
    when: input.copy_database
    slony.caught_up: { origin: "${old_server}", subscriber: "${this_server}" }
    timeout: 2m
    on_failure: continue
  # Stop the primary's slons before the secondary's services. An abort undoes steps in reverse order, and the slons
  # cannot restart if the primary's databases are down. That must not block the secondary's restart.
  - include: stop_slons
    with: { title: "Stop all slony daemons and their watchdogs on the primary appliance, if it is accessible" }
    on: old.appliance
    unreachable: skip
  - { include: stop_services, with: { where: the secondary appliance }, on: new.appliance, when: "!input.copy_database" }
  # Fence before the next check, which halts the run while the primary is serving. copy_database still reads its databases later.
  - hook: fence
  - together:
      # An appliance whose agent is unreachable may still be serving, and then both would accept writes.
      - name: Check that the primary appliance's services no longer respond
        on: old.appliance
        when: size(checked_services) > 0
        coordinators.unreachable:
          tcp: "${checked_services.map(name, host.address + ':' + string(name in vars.pages ? vars.pages[name].port : vars.ports[name]))}"
          from: 1
        timeout: 3s
        guard: old-appliance
      - { include: stop_slons, with: { title: Stop all slony daemons and their watchdogs on the secondary appliance }, on: new.appliance }

  # Not in the vendor's procedure: the secondary's replication position is the only way to identify lost rows later, and
  # the drop below destroys it.
  - { name: Save the secondary's replication position, on: new.appliance, slony.evidence: {}, register: evidence, keep: evidence }
  # Not in the vendor's procedure: sequence values that the old primary used in unreplicated rows must not be reused.
  - { name: Advance the sequences so that recovered rows keep their keys, on: new.appliance, slony.advance_sequences: {} }
  # The vendor edits the files after the drop. Here a missing file halts the run while it can still be rolled back.
  - include: remove_address
    with: { title: "Remove the primary's address from ${item}.properties", path: "${properties_file}", failed: "${old.appliance}" }
    on: new.appliance
    for: "${vars.databases}"
  - { include: point_diagnose, with: { title: Point the diagnose service to the secondary's databases, to: "${host}" }, on: new.appliance }

  # Point of no return: the secondary accepts writes from here on.
  - role.transfer: { detach_old: true }
  # The services are stopped, so a session that holds a lock is a report or a backup. It must not prolong the outage.
  - { name: Drop the replication schema on the secondary, on: new.appliance, slony.drop: { evidence: "${evidence}", end_blockers: true } }
  # The primary's services and slons were stopped above, so its data is at least as new as the secondary's. The
  # replication schema is not copied. A database that is already identical is skipped.
  - name: Back up the primary's databases, copy them to the secondary and restore them there
    on: new.appliance
    when: input.copy_database
    overwrites_data: true
    saved_to: a dump of the replaced tables in runs/${group.name}/saved of its agent's state directory
    slony.copy: { from: "${old_server}", to: "${this_server}" }
    timeout: 2h
  - { include: av_setup, on: new.appliance, with: { to: "${host}", is_recorded: "${vars.av_setup_done != null}" } }
  # With -i permanent=true, "Promote the Secondary Appliance to Primary" happens here, and not in a second outage. The
  # services read their capabilities when they start.
  - { include: move_capabilities, with: "${promotion}", on: "${provider_primary}", when: input.permanent }
  - { include: start_services, with: { where: the secondary appliance }, on: new.appliance }
  - { include: check_services, with: { where: the secondary appliance }, on: new.appliance }
  - hook: after_promote
  - { include: reinitialise_slony, with: { promoted: "${new.appliance}" }, on: new.appliance, when: input.permanent }
  - { include: verify_sets, on: new.appliance, when: input.permanent }
