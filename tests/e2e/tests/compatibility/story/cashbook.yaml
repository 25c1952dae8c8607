# It has kept the synchronous setting of the servers of "ledger". They did not wait for "safe", which is a reserve.
group: cashbook
primary: a
members: { a: { hosts: { database: db1 } }, b: { hosts: { database: db2 } }, c: { hosts: { database: safe } } }
hosts:
  db1: { address: 127.55.1.1, vars: { server: { data: /srv/ledger/db1, service: ledger-db1 } } }
  db2: { address: 127.55.1.2, vars: { server: { data: /srv/ledger/db2, service: ledger-db2 } } }
  safe: { address: 127.55.1.5, vars: { server: 15/main } }
replication: { on: database, keep_synchronous: true }
samples:
  replication: { on: database, every: 1s, action: { replica.status: { server: "${host.vars.server}" } } }
