facts:
  - { synchronous: { standbys: [pg2] }, waited: { standbys: [pg2], host: pg1 } }
  - { synchronous: { standbys: [] } }
variants:
  - both:
      members: { a3: { site: east, hosts: { database: pg3 } } }
      hosts: { pg3: { address: 10.0.0.13 } }
      vars: { port: 5433, replicator: replica }
      automatic: { to: a2 }
