# Avaya POM in one data centre, with its database in an AlwaysOn availability group. Copy this file, edit it for your site, then run:
#   baton check group.yaml
#   baton apply group.yaml --reason "first definition"
group: pom
description: Avaya Proactive Outreach Manager
product: avaya-pom
primary: db1
members:
  db1: { site: east, hosts: { database: pomdb1 } }
  db2: { site: east, hosts: { database: pomdb2 } }
  # A replica in another data centre: Avaya's procedure stays inside one, so it is never a target of a switchover.
  db3: { site: west, hosts: { database: pomdb3 } }
roles:
  pom-primary: [pom1]
  pom-aux: [pom2, pom3]
hosts:
  # instance: the result of SELECT @@SERVERNAME on that host. connection: its name under "connections" below.
  pomdb1: { address: 10.0.0.11, vars: { instance: POMDB1, connection: pomdb1 } }
  pomdb2: { address: 10.0.0.12, vars: { instance: POMDB2, connection: pomdb2 } }
  pomdb3: { address: 10.1.0.11, vars: { instance: POMDB3, connection: pomdb3 } }
  pom1: { address: 10.0.0.21 }
  pom2: { address: 10.0.0.22 }
  pom3: { address: 10.0.0.23 }
vars:
  # The availability group, and the connections of all its replicas.
  ag: POM
  replicas: [pomdb1, pomdb2, pomdb3]
  # How POM connects to its database: the availability group listener and POM's login. SQL Server does not replicate
  # logins, so POM's login must have the same SID on every replica, or POM is locked out after a failover.
  listener: { host: pom-listener.example.org, port: 1433 }
  login: pom
  # Endpoints that must be reachable before POM starts: the primary EPM (if it is not on the primary POM server) and the licence server.
  # needs: { epm: { host: epm.example.org, port: 443 }, licence-server: { host: weblm.example.org, port: 52233 } }
  # The service that stops and starts POM, and the services that must then be running. POM Manager lists these ten. The names here are
  # examples: look up the real ones on each POM server ("systemctl list-units --all", /etc/init.d). Each run checks them before it
  # stops anything, and refuses to start if one is missing.
  service: POM
  primary_services:
    - pom-campaign-director
    - pom-campaign-manager
    - pom-agent-manager
    - pom-rule-server
    - pom-activemq
    - pom-kafka-server
    - pom-advance-list-management
    - pom-agent-sdk-service
    - pom-dashboard-service
    - pom-load-monitor
  # The services that POM Manager lists for the auxiliary servers. These four run on every POM server, some of them as
  # DORMANT.
  aux_services: [pom-campaign-director, pom-campaign-manager, pom-agent-manager, pom-rule-server]
  # A selector for POM's processes (compare "ps -ef" with POM running and stopped). It also detects services started individually in
  # POM Manager. It must not match any process that keeps running when POM is stopped.
  # processes: { arguments_contain: /opt/Avaya/avpom/POManager }
  # Before POM is stopped, the operator must confirm three things. Configure a query or command here to replace each prompt.
  # A query needs a connection to POM's database (add one, and allow it in the agents' policies).
  # "status" is a program on the primary POM server that exits 0 while POM Manager shows each service as MASTER, DORMANT or RUNNING.
  # checks:
  #   agentless: { connection: pom, sql: "select count(*) as running from …", expect: "rows[0].running == 0" }
  #   agents: { command: [/opt/scripts/pom-agents-logged-off] }
  #   campaigns: { connection: pom, sql: "select count(*) as active from …", expect: "rows[0].active == 0" }
  #   status: { command: [/opt/scripts/pom-service-status] }
# Use the host names from the SQL Server certificates. A self-signed certificate cannot be verified: install one signed by your CA
# (with ca_file if the hosts do not trust that CA), or set tls: trust.
connections:
  pomdb1: { kind: sqlserver, host: pomdb1.example.org, database: master, user: baton, password: "${secret('pom-sql')}", tls: verify, server_name: POMDB1 }
  pomdb2: { kind: sqlserver, host: pomdb2.example.org, database: master, user: baton, password: "${secret('pom-sql')}", tls: verify, server_name: POMDB2 }
  pomdb3: { kind: sqlserver, host: pomdb3.example.org, database: master, user: baton, password: "${secret('pom-sql')}", tls: verify, server_name: POMDB3 }
# The replication state of every replica, for "baton status", alerts and the check before a switchover.
samples:
  ag:
    on: database
    every: 10s
    action: { mssql.ag.sample: { group: "${vars.ag}", connection: "${host.vars.connection}" } }
windows:
  maintenance: { days: [sat, sun], from: "22:00", to: "04:00", time_zone: Europe/Berlin }
runbooks:
  switchover: switchover.yaml
  resume-data-movement: resume-data-movement.yaml
  stop: stop.yaml
  start: start.yaml
automatic: { manual_only: "Avaya: \"POM supports manual failover of the database within the same Data Center. Automatic failover of the database is not supported.\"" }
