group: orders
use: [postgresql@3, dns@1]
primary: a1
members:
  a1: { site: east, hosts: { database: pg1 } }
  a2: { site: west, hosts: { database: pg2 } }
hosts:
  pg1: { address: 10.0.0.11 }
  pg2: { address: 10.0.1.12 }
vars:
  version: 15
  dns: { name: orders.db.example.com, zone: db.example.com, server: 10.0.0.53 }
