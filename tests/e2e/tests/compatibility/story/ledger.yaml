# Two PostgreSQL servers ran while the release was recorded, and db2 became the synchronous standby.
# A rehearsal on a copy of db2 has passed.
group: ledger
primary: a
members: { a: { site: town, hosts: { database: db1 } }, b: { site: port, hosts: { database: db2 } } }
hosts:
  db1: { address: 127.55.1.1, vars: { server: { data: /srv/ledger/db1, service: ledger-db1 } } }
  db2: { address: 127.55.1.2, vars: { server: { data: /srv/ledger/db2, service: ledger-db2 } } }
replication: { on: database, synchronous: { count: 1, min: 1, site: other } }
samples:
  replication: { on: database, every: 1s, action: { replica.status: { server: "${host.vars.server}" } } }
runbooks: { synchronous: synchronous.yaml, rehearse: rehearse.yaml }
