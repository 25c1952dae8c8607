# The agent of the new primary sends the update, so every host of the role "database" needs the key.
product: dns
version: 1
description: Point a DNS name at the new primary after every move
settings:
  dns:
    required: true
    description: the name that clients connect to, and its DNS server
    fields:
      name: { required: true, description: "the full name, such as orders.db.example.com" }
      zone: { required: true, description: the zone that contains the name }
      server: { required: true, description: the address of the zone's primary server }
      port: { type: integer, default: 53, description: the TCP port of that server }
      key: { default: baton, description: "the name of the TSIG key, whose value is the secret dns_key" }
      type: { type: choice, choices: [A, AAAA, CNAME], default: A, description: the record type }
      ttl: { default: 5s, description: how long clients may still use the old primary's address }
  dns_value: { on: database, default: "${host.address}", description: the record's value while this host is primary }
let:
  member_values: ${group.members.map(member, group.members[member].database.vars.dns_value)}
  dns_key: { name: "${vars.dns.key}", secret: "${secret('dns_key')}" }
defaults:
  dns.record:
    server: "${vars.dns.server}"
    port: "${vars.dns.port}"
    zone: "${vars.dns.zone}"
    name: "${vars.dns.name}"
    type: "${vars.dns.type}"
    ttl: "${vars.dns.ttl}"
    values: ["${host.vars.dns_value}"]
    expected_values: "${member_values}"
    key: "${dns_key}"
components:
  # Only the result on the primary's host counts. Another TTL is no failure.
  dns:
    on: database
    every: 2s
    checks: 2
    route: restore-dns
    probe:
      dns_record:
        server: "${vars.dns.server}"
        port: "${vars.dns.port}"
        zone: "${vars.dns.zone}"
        name: "${vars.dns.name}"
        type: "${vars.dns.type}"
        values: ["${group.members[group.primary].database.vars.dns_value}"]
        expected_values: "${member_values}"
        key: "${dns_key}"
runbooks: { restore-dns: restore.yaml }
automatic:
  repairs:
    # Below the database's repairs. It waits longer than the probe needs to see that the last repair has worked.
    restore-dns:
      priority: 5
      for: 3s
      rate_limit: 10/1m
      when: member.is_primary && group.primary_is_up && 'dns' in group.repairable_components
hooks:
  after_promote:
    - name: Point the DNS name at the new primary
      on: new.database
      retry: { attempts: 3, delay: 2s }
      dns.record: {}
