# PostgreSQL with streaming replication. Copy it, put in your names, then:
#   baton check group.yaml
#   baton apply group.yaml --reason "first definition"
#   baton plan orders switchover
# Nothing is restarted, and no file of the servers is changed. docs/postgresql.md says what must be true before.
group: orders
description: PostgreSQL of the order desk
product: postgresql
# Who takes writes today.
primary: a1
members:
  a1: { site: east, hosts: { database: pg1 } }
  a2: { site: west, hosts: { database: pg2 } }
hosts:
  pg1: { address: 10.0.0.11 }
  pg2: { address: 10.0.0.12 }
vars:
  # As pg_lsclusters shows it. Without Debian's tools: { data: /var/lib/pgsql/15/data, service: postgresql-15 }
  server: 15/main
  port: 5432
  # The role with REPLICATION by which standbys log in. Its password is the secret "replication" on every host.
  # Options such as sslmode are in each server's own primary_conninfo: see "Encrypted replication" in docs/postgresql.md.
  replicator: repl
  # What a package manager is told by the runbook patch. Debian's packages restart their server themselves.
  patch: [/usr/bin/apt-get, install, -y, --only-upgrade, postgresql-15]
components:
  # A server runs on every host. Only the primary takes writes: everywhere else the agent stops one that does.
  writes:
    on: database
    exclusive: true
    every: 1s
    # Its postmaster, by the directory that it was started with. A death is noticed at once.
    # The program of EDB Postgres Advanced Server is edb-postgres.
    probe: { process: { program: postgres, arguments_contain: postgresql/15/main } }
    stop: { pg.stop: { server: "${vars.server}", checkpoint: false } }
  # A server that hangs lives, and answers nobody.
  answers:
    on: database
    every: 2s
    timeout: 4s
    # Each question leaves a line in the server's log unless pg_hba.conf knows this role, database and address.
    probe:
      command:
        argv: [/usr/lib/postgresql/15/bin/pg_isready, -q, -t, "3", -h, "${host.address}", "--port=${vars.port}", -U, "${vars.replicator}", -d, postgres]
samples:
  # How "baton status" knows that somebody else has promoted a standby, and the runbook force what would be lost.
  replication:
    on: database
    action: { pg.state: { server: "${vars.server}" } }
    primary: role == 'primary'
# A primary that no coordinator confirms for 5 s stops taking writes.
lease: { lasts: 5s, stop_within: 2s }
# "observe" records what it would have done, and does nothing. Write "on" after some days in which that was right.
# With more than two members add "to".
automatic:
  mode: observe
  any: [writes, answers]
  for: 100ms
  runbook: failover
runbooks:
  switchover: switchover.yaml
  switch-site: switch-site.yaml
  failover: failover.yaml
  force: force.yaml
  rejoin: rejoin.yaml
  return: return.yaml
  start: start.yaml
  synchronous: synchronous.yaml
  patch: patch.yaml
