# Genesys Framework: the services of both sites and the underlying availability group.
databases: [database]
# The SQL Server service is not listed: the agents for its nodes may run on other hosts.
services:
  config: [vars.services.config]
  config-backup: [vars.services.config-backup]
  scs: [vars.services.scs]
  message-server: [vars.services.message-server]
  site-scs: [vars.services.site-scs]
  config-proxy: [vars.services.config-proxy]
  components: [vars.components]
questions:
  - name: the group as Baton sees it
    for: sqlservers
    ask: { mssql.ag.role: { group: "${vars.ag}", connection: "${item}", replicas: "${sqlservers}" } }
  # Another manager that starts and stops the same processes.
  - name: local control agent
    ask: { process.running: { program: lca } }
    fine: [BTN-0514]
