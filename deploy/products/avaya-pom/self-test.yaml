# Avaya Proactive Outreach Manager: its services and the underlying availability group.
databases: [database]
services:
  pom-primary: [vars.service, vars.primary_services]
  pom-aux: [vars.service, vars.aux_services]
questions:
  - name: the group as Baton sees it
    for: sqlservers
    ask: { mssql.ag.role: { group: "${vars.ag}", connection: "${item}", replicas: "${sqlservers}" } }
  - name: replicas that fail over by themselves
    for: sqlservers
    ask:
      sql.query:
        connection: "${item}"
        sql: SELECT replica_server_name FROM sys.availability_replicas WHERE failover_mode_desc = 'AUTOMATIC'
    good:
      - that: size(found.rows) == 0
        else: "a replica uses automatic failover, but POM supports only manual failover: set its FAILOVER_MODE to MANUAL"
