# Persistent Chat in Lync Server 2013 and Skype for Business Server 2015: log shipping and Management Shell output.
databases: [database]
questions:
  - name: log shipping of the primary
    for: sqlservers
    ask: { sql.query: { connection: "${item}", sql: SELECT * FROM msdb.dbo.log_shipping_primary_databases } }
  - name: log shipping of the secondary
    for: sqlservers
    ask: { sql.query: { connection: "${item}", sql: SELECT * FROM msdb.dbo.log_shipping_secondary_databases } }
  - name: state of the pool
    on: [tools]
    ask: { exec.powershell: { shell: "${vars.shell}", modules: "${vars.modules}", run: { cmdlet: Get-CsPersistentChatState } } }
  - name: servers of the pool
    on: [tools]
    ask:
      exec.powershell:
        shell: "${vars.shell}"
        modules: "${vars.modules}"
        run: { cmdlet: Get-CsService, parameters: { PersistentChatServer: true, PoolFqdn: "${vars.pool}" } }
  - name: mirrors
    on: [tools]
    ask:
      exec.powershell:
        shell: "${vars.shell}"
        modules: "${vars.modules}"
        run: { cmdlet: Get-CsDatabaseMirrorState, parameters: { PoolFqdn: "${vars.pool}" } }
  - name: central management store
    on: [tools]
    ask: { exec.powershell: { shell: "${vars.shell}", modules: "${vars.modules}", run: { cmdlet: Get-CsManagementConnection } } }
