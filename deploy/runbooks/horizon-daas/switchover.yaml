# VMware Horizon DaaS, planned switchover: both appliances are up and no data may be lost. The vendor has no such
# procedure, so this uses Slony-I's LOCK SET and MOVE SET.
runbook: switchover
description: Move the primary role to the other appliance without data loss; both must be up
kind: planned
on_failure: rollback
vars:
  cluster: slony
  port: 5432
  slony_user: slony
  services: [dtService, av-manager, diagnose]
  # Services whose health check is not http://ADDRESS:PORT/ with status 200: { dtService: { scheme: https, port: 443,
  # path: /, status: 302 } }.
  pages: {}
  release: /usr/local/desktone/release/active
  properties: { fdb: conf/fdb.properties, edb: edb.properties, avdb: avdb.properties }
  # The key that lists the servers in these files.
  hosts_key: db.hosts
  diagnose: /usr/local/xmpms/diagnose/config/application.properties
  jdbc_options: ssl=true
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
prechecks:
  - together:
      # Run the final health checks in advance, while the services are still up.
      - name: Check that ${item} responds on both appliances
        on: [old.appliance, new.appliance]
        for: "${vars.services}"
        when: "item in vars.pages || item in vars.ports"
        service.running: { name: "${item}" }
        timeout: 3m
        refuse: "Correct ports or pages in ${group.name} if ${item} is healthy, because the same check runs after the switchover. Otherwise repair the service"
        guard: services
      - name: Check that ${item}.properties lists both appliances under ${vars.hosts_key}
        on: [old.appliance, new.appliance]
        for: "${vars.databases}"
        exec.check:
          argv: [/bin/grep, -E, "^[[:space:]]*${vars.hosts_key}[[:space:]=:]", "${host.vars.root}${vars.release}/${vars.properties[item]}"]
          expect: "output.contains('${old.appliance.address}') && output.contains('${new.appliance.address}')"
        refuse: "Set hosts_key in ${group.name} to the key that lists the servers, or correct the file"
        guard: properties
      - name: Check that the primary is the origin of every database
        on: old.appliance
        slony.origin:
          cluster: "${vars.cluster}"
          databases: "${vars.databases}"
          server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
        refuse: Check the replication state. A database can be switched over only from its origin
  # Also fails for a table or sequence outside the set, and for a column that the standby lacks.
  - name: Check that the standby has caught up
    on: old.appliance
    slony.caught_up:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      subscriber: { name: "${new.appliance.name}", address: "${new.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
steps:
  - name: Stop ${item} on both appliances
    on: [old.appliance, new.appliance]
    for: "${vars.services}"
    service.stop: { name: "${item}" }
    timeout: 2m
    undo: { service.start: { name: "${item}" } }

  # A missing file fails here, while the run can still be rolled back. The files are written in parallel to shorten the
  # outage.
  - together:
      - name: Reorder the addresses in ${item}.properties
        on: [old.appliance, new.appliance]
        for: "${vars.databases}"
        file.properties:
          path: "${host.vars.root}${vars.release}/${vars.properties[item]}"
          set: "${ {vars.hosts_key: new.appliance.address + ',' + old.appliance.address} }"
        undo: { file.restore: { path: "${host.vars.root}${vars.release}/${vars.properties[item]}" } }
      - name: Point the diagnose services to the new primary's databases
        on: [old.appliance, new.appliance]
        when: "'diagnose' in vars.services"
        file.properties:
          path: "${host.vars.root}${vars.diagnose}"
          set:
            db.jdbc.url: "jdbc:postgresql://${new.appliance.address}:${vars.port}/${vars.av_database}?${vars.jdbc_options}"
            db.fdb.jdbc.url: "jdbc:postgresql://${new.appliance.address}:${vars.port}/fdb?${vars.jdbc_options}"
        undo: { file.restore: { path: "${host.vars.root}${vars.diagnose}" } }

  # Checks both slons, then runs LOCK SET, SYNC and MOVE SET, or UNLOCK SET if it stops before the move. Runs on the old
  # primary, so that an abort can still unlock the databases if the new primary is lost.
  - name: Move the origin of every database
    on: old.appliance
    slony.move_set:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      old_origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      new_origin: { name: "${new.appliance.name}", address: "${new.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
    timeout: 10m
    undo:
      slony.move_set:
        cluster: "${vars.cluster}"
        databases: "${vars.databases}"
        old_origin: { name: "${new.appliance.name}", address: "${new.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
        new_origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
  - role.transfer: { detach_old: false }

  # Start all services before checking any, so that a failed check does not block the others.
  - name: Start ${item} on both appliances
    on: [new.appliance, old.appliance]
    for: "${vars.services}"
    service.start: { name: "${item}" }
    timeout: 10m
  - together:
      - name: Check that ${item} responds again on both appliances
        on: [new.appliance, old.appliance]
        for: "${vars.services}"
        when: "item in vars.pages || item in vars.ports"
        service.running: { name: "${item}" }
        timeout: 3m

  - name: Verify replication in the new direction with a test row
    on: new.appliance
    slony.verify:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      subscriber: { name: "${old.appliance.name}", address: "${old.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
