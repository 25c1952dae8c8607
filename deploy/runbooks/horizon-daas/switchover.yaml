# VMware Horizon DaaS, planned: both appliances are alive and nothing may be lost. The vendor has no such procedure;
# Slony-I has LOCK SET and MOVE SET.
runbook: switchover
description: Move the primary role to the other appliance while both are alive; nothing is lost
kind: planned
on_failure: rollback
vars:
  cluster: slony
  port: 5432
  slony_user: slony
  services: [dtService, av-manager, diagnose]
  # Services whose page is not http://ADDRESS:PORT/ with status 200: { dtService: { scheme: https, port: 443, path: /, status: 302 } }.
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
          # A page of its own certificate answers as well.
          verify: "${!(item in vars.pages) || vars.pages[item].scheme == 'http'}"
prechecks:
  - together:
      # What is waited for at the end, asked while everything still runs.
      - name: ${item} answers on both appliances
        on: [old.appliance, new.appliance]
        for: "${vars.services}"
        when: "item in vars.pages || item in vars.ports"
        service.running: { name: "${item}" }
        timeout: 3m
        refuse: "Correct ports or pages of ${group.name} if ${item} is well: it would be waited for in vain after the move. Else repair it"
        guard: services
      - name: ${item}.properties lists both appliances under ${vars.hosts_key}
        on: [old.appliance, new.appliance]
        for: "${vars.databases}"
        exec.check:
          argv: [/bin/grep, -E, "^[[:space:]]*${vars.hosts_key}[[:space:]=:]", "${host.vars.root}${vars.release}/${vars.properties[item]}"]
          expect: "output.contains('${old.appliance.address}') && output.contains('${new.appliance.address}')"
        refuse: "Write into ${group.name} as hosts_key which key lists the servers, or correct the file"
        guard: properties
      - name: The primary is origin of every database
        on: old.appliance
        slony.origin:
          cluster: "${vars.cluster}"
          databases: "${vars.databases}"
          server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
        refuse: See how the databases replicate; they can be moved only from their origin
  # Also fails for a table or sequence outside the set, and for a column that the standby lacks.
  - name: The standby has everything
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

  # A file that is not there rolls the run back here, where the way back is still open. All are written at once, because
  # nobody is served now.
  - together:
      - name: Put the addresses in order in ${item}.properties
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

  # Pre-check of both slons, LOCK SET, SYNC, MOVE SET; UNLOCK SET where it stops before the move. On the old primary:
  # where the new one is lost in the middle, an abort still unlocks the databases.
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

  # All of them first: what one of them answers keeps no other from starting.
  - name: Start ${item} on both appliances
    on: [new.appliance, old.appliance]
    for: "${vars.services}"
    service.start: { name: "${item}" }
    timeout: 10m
  - together:
      - name: ${item} answers on both appliances again
        on: [new.appliance, old.appliance]
        for: "${vars.services}"
        when: "item in vars.pages || item in vars.ports"
        service.running: { name: "${item}" }
        timeout: 3m

  - name: Replication is proven in the new direction, with a fresh row across
    on: new.appliance
    slony.verify:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      subscriber: { name: "${old.appliance.name}", address: "${old.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
