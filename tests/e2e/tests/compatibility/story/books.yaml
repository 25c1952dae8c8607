# What its servers said while they lived stands in the log: the record has no servers.
group: books
description: Books in an availability group
primary: x
members:
  x: { hosts: { database: sql1 } }
  y: { hosts: { database: sql2 } }
  z: { hosts: { database: sql3 } }
roles: { app: app1 }
hosts:
  sql1: { address: 127.55.1.1, vars: { connection: sql1 } }
  sql2: { address: 127.55.1.2, vars: { connection: sql2 } }
  sql3: { address: 127.55.1.3, vars: { connection: sql3 } }
  app1: { address: 127.55.1.3 }
connections:
  sql1: { kind: sqlserver, host: 127.55.1.1, database: master, user: baton }
  sql2: { kind: sqlserver, host: 127.55.1.2, database: master, user: baton }
  sql3: { kind: sqlserver, host: 127.55.1.3, database: master, user: baton }
samples:
  ag: { on: database, every: 1s, action: { mssql.ag.sample: { group: BOOKS, connection: "${host.vars.connection}" } } }
runbooks: { failover: force.yaml, print: print.yaml }
automatic: { manual_only: "a person counts the books" }
