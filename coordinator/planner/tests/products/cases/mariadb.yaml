# The runbooks read no facts, and the product has no optional settings.
variants:
  # A site that shares no name, address or path with the example.
  - both:
      group: billing
      primary: west
      members: { db1: null, db2: null, east: { hosts: { db: maria-east } }, west: { hosts: { db: maria-west } } }
      hosts: { h1: null, h2: null, maria-east: { address: 192.0.2.1 }, maria-west: { address: 192.0.2.2 } }
      vars: { dump: /srv/dumps/billing.sql }
  # A site that overrides the product's probe and sample.
  - both:
      components: { writes: { every: 3s } }
      samples: { replication: { max_lag: 30s } }
