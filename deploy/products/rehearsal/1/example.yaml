group: orders
use: [postgresql@3, rehearsal@1]
primary: a1
members:
  a1: { site: east, hosts: { database: pg1 } }
  a2: { site: west, hosts: { database: pg2 } }
hosts:
  pg1: { address: 10.0.0.11 }
  pg2: { address: 10.0.0.12 }
vars:
  version: 15
  rehearsal:
    directory: /srv/rehearsal
    checks:
      - { name: Recent orders, database: shop, sql: "select max(at) > now() - interval '1 day' from orders" }
