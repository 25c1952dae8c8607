group: pom
description: Avaya Proactive Outreach Manager
use: avaya-pom@1
primary: db1
members:
  db1: { site: east, hosts: { database: pomdb1 } }
  db2: { site: east, hosts: { database: pomdb2 } }
  # A replica in another data centre: Avaya's procedure stays inside one, so it is never a target of a switchover.
  db3: { site: west, hosts: { database: pomdb3 } }
roles: { pom-primary: [pom1], pom-aux: [pom2, pom3] }
hosts:
  pomdb1: { address: 10.0.0.11, vars: { instance: POMDB1, sql_host: pomdb1.example.org } }
  pomdb2: { address: 10.0.0.12, vars: { instance: POMDB2, sql_host: pomdb2.example.org } }
  pomdb3: { address: 10.1.0.11, vars: { instance: POMDB3, sql_host: pomdb3.example.org } }
  pom1: { address: 10.0.0.21 }
  pom2: { address: 10.0.0.22 }
  pom3: { address: 10.0.0.23 }
vars:
  ag: POM
  # databases: [pom]
  listener: { host: pom-listener.example.org }
  login: pom
  # POM Manager lists these ten services. The names are examples: look up the real ones on each POM server
  # ("systemctl list-units --all", /etc/init.d).
  primary_services: [pom-campaign-director, pom-campaign-manager, pom-agent-manager, pom-rule-server, pom-activemq, pom-kafka-server,
    pom-advance-list-management, pom-agent-sdk-service, pom-dashboard-service, pom-load-monitor]
  # These four run on every POM server, some of them as DORMANT.
  aux_services: [pom-campaign-director, pom-campaign-manager, pom-agent-manager, pom-rule-server]
  # needs: { epm: { host: epm.example.org, port: 443 }, licence-server: { host: weblm.example.org, port: 52233 } }
  # processes: { arguments_contain: /opt/Avaya/avpom/POManager }
  # checks:
  #   agentless: { connection: pom, sql: "select count(*) as running from …", expect: "rows[0].running == 0" }
  #   agents: { command: [/opt/scripts/pom-agents-logged-off] }
windows:
  maintenance: { days: [sat, sun], from: "22:00", to: "04:00", time_zone: Europe/Berlin }
