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
hooks:
  after_promote:
    - name: Point the DNS name at the new primary
      on: new.database
      retry: { attempts: 3, delay: 2s }
      dns.record:
        server: "${vars.dns.server}"
        port: "${vars.dns.port}"
        zone: "${vars.dns.zone}"
        name: "${vars.dns.name}"
        type: "${vars.dns.type}"
        ttl: "${vars.dns.ttl}"
        values: ["${host.vars.dns_value}"]
        expected_values: "${group.members.map(member, group.members[member].database.vars.dns_value)}"
        key: { name: "${vars.dns.key}", secret: "${secret('dns_key')}" }
