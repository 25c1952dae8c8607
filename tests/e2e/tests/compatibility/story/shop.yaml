# The group of the recorded story. FOLDER is where a host keeps its files: a secret of each host, because the record is opened elsewhere.
group: shop
description: A shop, its database and what serves from it
product: shop
primary: a
members:
  a: { site: east, hosts: { database: db1 }, vars: { rank: 1 } }
  b: { site: west, hosts: { database: db2 }, vars: { rank: 2 } }
roles:
  app: [app1]
hosts:
  db1: { address: 127.55.1.1, site: east, vars: { weight: 1 } }
  db2: { address: 127.55.1.2, site: west, vars: { weight: 2 } }
  app1: { address: 127.55.1.3 }
vars:
  tables: [orders, customers]
connections:
  orders: { host: "${host.address}", database: orders, user: baton, password: "${secret('folder')}" }
components:
  worker:
    on: database
    probe: { command: { argv: [/bin/sh, -c, 'test -e "$FOLDER/serves"'], environment: { FOLDER: "${secret('folder')}" } } }
    every: 500ms
    timeout: 5s
    checks: 2
    exclusive: true
    stop:
      exec.run:
        argv: [/bin/sh, -c, 'rm -f "$FOLDER/serves"']
        environment: { FOLDER: "${secret('folder')}" }
        unless: { argv: [/bin/sh, -c, '! test -e "$FOLDER/serves"'], environment: { FOLDER: "${secret('folder')}" } }
  till:
    on: app
    probe: { tcp: { host: "${host.address}", port: 7410 } }
    every: 1s
# Long, so that a machine with much else to do ends none.
lease: { lasts: 25s, stop_within: 10s }
samples:
  reached: { on: app, every: 10s, action: { wait.tcp: { host: "${host.address}", port: 7410 } } }
windows:
  always: { from: "00:00", to: "00:00", time_zone: Europe/Berlin }
runbooks:
  switchover: switchover.yaml
  failover: failover.yaml
  tend: tend.yaml
automatic: { any: [worker], for: 10m, runbook: failover, to: a, mode: observe, grace: 30s, cooldown: 10m }
