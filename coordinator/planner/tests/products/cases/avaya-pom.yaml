inputs:
  member: [db1, db2, unknown]
variants:
  # Queries, and every optional setting.
  - both:
      vars:
        service: avaya-pom
        listener: { port: 1444 }
        needs: { epm: { host: epm.example.org, port: 443 }, licence-server: { host: weblm.example.org, port: 52233 } }
        processes: { arguments_contain: /opt/Avaya/avpom/POManager }
        replicas: [pomdb1, second, pomdb3]
        checks:
          agentless: { connection: pom, sql: select count(*) as running from jobs, expect: "rows[0].running == 0" }
          agents: { connection: pom, sql: select count(*) as online from agents, expect: "rows[0].online == 0" }
          campaigns: { connection: pom, sql: select count(*) as active from campaigns, expect: "rows[0].active == 0" }
          status: { command: [/opt/scripts/pom-service-status] }
      hosts: { pomdb2: { vars: { connection: second } } }
      connections:
        pom: { kind: sqlserver, host: pom-listener.example.org, database: pom, user: reader, password: "${secret('pom-reader')}", tls: verify }
        second: { kind: sqlserver, host: second.example.org, database: master, user: baton, password: "${secret('pom-sql')}", tls: trust }
  # Commands, no listener, no login, and a replica that is reached by its address.
  - both:
      vars:
        listener: null
        login: null
        processes: { user: avayavp }
        checks:
          agentless: { command: [/opt/scripts/pom-agentless-idle] }
          agents: { command: [/opt/scripts/pom-agents-logged-off] }
          campaigns: { command: [/opt/scripts/pom-campaigns-stopped] }
      connections: { pomdb1: { tls: trust } }
    short: { hosts: { pomdb1: { vars: { sql_host: null } } } }
    plain: { connections: { pomdb1: { host: 10.0.0.11 } } }
