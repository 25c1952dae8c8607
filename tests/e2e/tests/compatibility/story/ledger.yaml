# Two PostgreSQL servers ran while the release was recorded, and db2 became the synchronous standby.
group: ledger
primary: a
members: { a: { hosts: { database: db1 } }, b: { hosts: { database: db2 } } }
hosts:
  db1: { address: 127.55.1.1, vars: { server: { data: /srv/ledger/db1, service: ledger-db1 } } }
  db2: { address: 127.55.1.2, vars: { server: { data: /srv/ledger/db2, service: ledger-db2 } } }
replication: { on: database, synchronous: { count: 1, min: 1 } }
samples:
  replication: { on: database, every: 1s, action: { replica.status: { server: "${host.vars.server}" } } }
runbooks: { synchronous: synchronous.yaml }
