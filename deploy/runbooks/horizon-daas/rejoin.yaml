# VMware Horizon DaaS, "Restart the Primary Appliance": the old primary returns as a subscriber.
# The vendor says "perform a slony reinitialization on both the EDB and AVDB"; a provider has only fdb, a tenant all three.
runbook: rejoin
description: Rejoin the old primary appliance as a standby, replacing its data with the new primary's
inputs:
  member: { type: member, required: true, description: "the member to rejoin" }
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
# A healthy appliance must not be mistaken for the rejoining one: it would lose its replication schema.
require:
  - expect: size(members) == 2
    because: "${group.name} has ${size(group.members)} members, ${group.members.map(name, name)}, but this runbook needs exactly two. Keep only ${group.primary} and the rejoining appliance in the group file, apply it and try again"
  - expect: input.member.name != group.primary
    because: "${input.member.name} is the primary, and its data would be replaced; specify the appliance to rejoin"
prechecks:
  - name: Check that the primary is the origin of every database
    on: old.appliance
    slony.origin:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
    refuse: Run "baton run ${group.name} promote" first, which makes the primary an origin
  - name: Check that ${item}.properties on both appliances lists the primary under ${vars.hosts_key}
    on: [old.appliance, input.member.appliance]
    for: "${vars.databases}"
    exec.check:
      argv: [/bin/grep, -E, "^[[:space:]]*${vars.hosts_key}[[:space:]=:]", "${host.vars.root}${vars.release}/${vars.properties[item]}"]
      expect: "output.contains('${old.appliance.address}')"
    refuse: "Set hosts_key in ${group.name} to the key that lists the servers, or correct the file"
    guard: properties
steps:
  # The appliance may have started all its services at boot. None of them may write.
  - name: Stop ${item} on the rejoining appliance
    on: input.member.appliance
    for: "${vars.services}"
    service.stop: { name: "${item}" }
    timeout: 2m
  - name: Stop the slony daemons and their watchdogs on the rejoining appliance
    on: input.member.appliance
    slony.stop: {}
    timeout: 2m

  # Not in the vendor's procedure: its replication log is the only record of the lost rows, and the next steps destroy
  # it.
  - name: List the rows that only the rejoining appliance has
    on: input.member.appliance
    when: has(facts.evidence)
    slony.lost_rows:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      evidence: "${facts.evidence}"
    register: lost
  - name: Confirm the list of lost rows
    when: "lost != null && lost.rows > 0"
    confirm: "${input.member.name} has rows that were never replicated: see \"baton lost-rows RUN\". They are saved as SQL and CSV. Its databases are dumped and then replaced."
  # The group has never failed over, or an operator has skipped the list.
  - name: Confirm the rejoin without a list of lost rows
    when: "lost == null"
    confirm: "There is no list of the rows that only ${input.member.name} has. Its databases are dumped and then replaced."

  - name: Drop the old replication schema
    on: input.member.appliance
    when: "lost != null"
    slony.drop:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      # Only the rows listed above may be discarded.
      evidence: "${lost}"
  - name: Drop the old replication schema without a list
    on: input.member.appliance
    when: "lost == null"
    slony.drop:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      server: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
  # Not in the vendor's procedure: a slon without peers notices a new node only after ten seconds, or after sixty if its
  # provider failed. Clients can keep writing meanwhile.
  - name: Stop the primary's slony daemons too, so that they start with the new paths
    on: old.appliance
    slony.stop: {}
    timeout: 2m
    undo: { slony.start: {} }
  - name: Add the rejoining appliance as node 2 of the new primary's cluster
    on: old.appliance
    slony.join:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      subscriber: { name: "${input.member.appliance.name}", address: "${input.member.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      primary: "${old.appliance.name}"
  - name: Start the slony daemons on both appliances
    on: [old.appliance, input.member.appliance]
    slony.start: {}
  # The action dumps each database first. It runs on the returning appliance, so that the dumps cannot fill the primary's disk.
  - name: Subscribe the rejoining appliance and wait for the initial copy
    on: input.member.appliance
    overwrites_data: true
    saved_to: a dump of each database in runs/${group.name}/saved of its agent's state directory
    slony.subscribe:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${old.appliance.name}", address: "${old.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      subscriber: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      primary: "${old.appliance.name}"
    timeout: 30m
  - name: Verify replication with a test row
    on: old.appliance
    slony.verify:
      cluster: "${vars.cluster}"
      databases: "${vars.databases}"
      origin: { name: "${host.name}", address: "${host.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }
      subscriber: { name: "${input.member.appliance.name}", address: "${input.member.appliance.address}", port: "${vars.port}", user: "${vars.slony_user}", password: "${secret('slony')}" }

  # The new primary stays first in the lists, followed by the rejoining appliance.
  - name: Reorder the addresses in ${item}.properties
    on: [old.appliance, input.member.appliance]
    for: "${vars.databases}"
    file.properties:
      path: "${host.vars.root}${vars.release}/${vars.properties[item]}"
      set: "${ {vars.hosts_key: old.appliance.address + ',' + input.member.appliance.address} }"
  - name: Point the rejoining appliance's diagnose service to the primary's databases
    on: input.member.appliance
    when: "'diagnose' in vars.services"
    file.properties:
      path: "${host.vars.root}${vars.diagnose}"
      set:
        db.jdbc.url: "jdbc:postgresql://${old.appliance.address}:${vars.port}/${vars.av_database}?${vars.jdbc_options}"
        db.fdb.jdbc.url: "jdbc:postgresql://${old.appliance.address}:${vars.port}/fdb?${vars.jdbc_options}"
  - name: Start ${item} on the rejoining appliance
    on: input.member.appliance
    for: "${vars.services}"
    service.start: { name: "${item}" }
    timeout: 10m
  - name: Check that ${item} responds on the rejoining appliance
    on: input.member.appliance
    for: "${vars.services}"
    when: "item in vars.pages || item in vars.ports"
    service.running: { name: "${item}" }
    timeout: 3m

  - role.rejoined: { member: "${input.member}" }
