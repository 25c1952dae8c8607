# Avaya POM in one data centre, its database in an AlwaysOn availability group. Copy it, put in your names, then:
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
  # instance: what SELECT @@SERVERNAME says there. connection: its name below.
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
  # How POM comes to its database: the availability group's listener, and POM's own login there. SQL Server copies no logins between
  # replicas: POM's must have the same SID on each, or POM is shut out after a failover.
  listener: { host: pom-listener.example.org, port: 1433 }
  login: pom
  # What must answer before POM can start: the primary EPM, where it is another host than the primary POM server, and the licence server.
  # needs: { epm: { host: epm.example.org, port: 443 }, licence-server: { host: weblm.example.org, port: 52233 } }
  # What stops and starts POM on its servers, and all that must then run there. POM Manager lists these ten services; what their units or
  # scripts are called, each POM server says ("systemctl list-units --all", /etc/init.d): the names here are examples. Each run asks for
  # them before it stops anything, and refuses to start where one is not there.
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
  # What POM Manager lists for the auxiliary servers; these four run on every POM server, some of them as DORMANT.
  aux_services: [pom-campaign-director, pom-campaign-manager, pom-agent-manager, pom-rule-server]
  # What tells POM's processes from all others ("ps -ef" while POM runs, and while it is stopped): then one that somebody has started by
  # itself in POM Manager is noticed too. It must name nothing that goes on running when POM is stopped.
  # processes: { arguments_contain: /opt/Avaya/avpom/POManager }
  # Before POM is stopped, a person is asked three things. A query or a program can answer instead: put it in, and the question
  # goes. A query names a connection whose database is POM's (add one, and allow it in the agents' policies).
  # "status" is a program on the primary POM server that exits 0 while POM Manager shows each service as MASTER, DORMANT or RUNNING.
  # checks:
  #   agentless: { connection: pom, sql: "select count(*) as running from …", expect: "rows[0].running == 0" }
  #   agents: { command: [/opt/scripts/pom-agents-logged-off] }
  #   campaigns: { connection: pom, sql: "select count(*) as active from …", expect: "rows[0].active == 0" }
  #   status: { command: [/opt/scripts/pom-service-status] }
# Names, as the certificates of SQL Server have them. One that SQL Server made for itself is good for nobody: install one that your
# authority has signed (with ca_file if the hosts do not know that authority), or write tls: trust.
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
