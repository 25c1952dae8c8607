# Stored as the release expanded it. Its hosts have no agents.
group: stock
use: [postgresql@1, pgbouncer@1]
primary: s1
members: { s1: { hosts: { database: stock1 } }, s2: { hosts: { database: stock2 } }, s3: { hosts: { database: stock3 } } }
roles: { pgbouncer: [stock-pool] }
hosts:
  stock1: { address: 127.55.1.11 }
  stock2: { address: 127.55.1.12 }
  stock3: { address: 127.55.1.13 }
  stock-pool: { address: 127.55.1.14 }
vars: { version: 15, self_healing: true, permanent_slots: [backup] }
replication: { failsafe_mode: true }
