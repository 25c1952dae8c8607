# Two PostgreSQL servers ran while the release was recorded. Replication became synchronous, a failover promoted db2,
# and the group was then stopped and paused, with its lease suspended.
group: till
use: postgresql@1
primary: a
members: { a: { hosts: { database: db1 } }, b: { hosts: { database: db2 } } }
hosts:
  db1: { address: 127.55.1.1, vars: { local_server: { data: /srv/ledger/till-db1, service: till-db1 } } }
  db2: { address: 127.55.1.2, vars: { local_server: { data: /srv/ledger/till-db2, service: till-db2 } } }
vars: { version: 15, port: 5456, replicator: postgres }
components:
  # Both servers run on one machine.
  writes: { probe: { process: { arguments_contain: "${host.vars.local_server.data}" } } }
lease: { lasts: 30s, stop_within: 10s }
runbooks: { stop: close.yaml }
