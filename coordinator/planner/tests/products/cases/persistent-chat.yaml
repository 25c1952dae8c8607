inputs:
  active_servers: [dal-chat-1.litwareinc.com, "atl-chat-1.litwareinc.com,atl-chat-2.litwareinc.com", ""]
  attempt: ["2"]
variants:
  # Every optional setting. Dallas uses the group's mirror share.
  - both:
      members: { dallas: { vars: null } }
      hosts: { atl-sql-1.litwareinc.com: { vars: { backup_directory: /backup/chat } } }
      vars:
        pool_prefix: "PersistentChatServer:"
        separator: /
        every: 5m
        retention: 48h
        database: chat
        compliance_database: chatcomp
        sql_instance: RTC
        sql_port: 1444
        chat_port: 5042
        shell: 'C:\PowerShell\pwsh.exe'
        modules: [Lync]
        near: { dallas: [atlanta] }
    short: { vars: { default_mirror_share: '\\files\mirroring' } }
    # The plain group file does not take the database name or the port from vars.
    plain:
      vars: { mirror_share: '\\files\mirroring' }
      connections: { sql: { port: 1444 } }
      components: { database: { probe: { sql: { sql: SELECT state_desc FROM sys.databases WHERE name = 'chat' } } } }
      samples: { log-shipping: { action: { mssql.log_shipping.state: { database: chat } } } }
  # Neither data centre has a mirror.
  - both:
      members: { atlanta: { vars: null, hosts: { mirror: null } }, dallas: { vars: null, hosts: { mirror: null } } }
      hosts: { atl-sql-2.litwareinc.com: null, dal-sql-2.litwareinc.com: null }
  # Dallas has a mirror but no share for it, so a move there is refused.
  - both:
      members: { dallas: { vars: null } }
