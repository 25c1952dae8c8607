group: orders
use: [postgresql@3, pgbouncer@1]
primary: a1
members:
  a1: { site: east, hosts: { database: pg1 } }
  a2: { site: west, hosts: { database: pg2 } }
roles: { pgbouncer: [pool1] }
hosts:
  pg1: { address: 10.0.0.11 }
  pg2: { address: 10.0.0.12 }
  pool1: { address: 10.0.0.21 }
vars: { version: 15 }
