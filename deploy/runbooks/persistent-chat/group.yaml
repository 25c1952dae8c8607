# A Persistent Chat pool stretched over two data centres. Copy this file, fill in your own names and addresses, and
# apply it. Name hosts by their FQDN, as in the pool's topology.
group: persistent-chat
description: Persistent Chat pool of Atlanta and Dallas
product: persistent-chat
primary: atlanta
members:
  # Omit "mirror" if a data centre has none. "tools" is a server with the Management Shell. mirror_share is for
  # Install-CsMirrorDatabase: use a share at the same site, since the other site may be lost.
  atlanta:
    site: atlanta
    vars: { mirror_share: '\\atl-files.litwareinc.com\mirroring' }
    hosts:
      database: atl-sql-1.litwareinc.com
      mirror: atl-sql-2.litwareinc.com
      chat: [atl-chat-1.litwareinc.com, atl-chat-2.litwareinc.com]
      tools: atl-tools.litwareinc.com
  dallas:
    site: dallas
    vars: { mirror_share: '\\dal-files.litwareinc.com\mirroring' }
    hosts:
      database: dal-sql-1.litwareinc.com
      mirror: dal-sql-2.litwareinc.com
      chat: [dal-chat-1.litwareinc.com, dal-chat-2.litwareinc.com]
      tools: dal-tools.litwareinc.com
hosts:
  # instance: the result of SELECT @@SERVERNAME. received: where the copy job puts log backups. backup_directory: where the backup
  # job writes, if that is a local directory behind the share.
  atl-sql-1.litwareinc.com:
    address: 10.1.0.11
    vars: { instance: ATL-SQL-1, received: 'D:\LogShipping\mgc' }
  dal-sql-1.litwareinc.com:
    address: 10.2.0.11
    vars: { instance: DAL-SQL-1, received: 'D:\LogShipping\mgc' }
  atl-sql-2.litwareinc.com: { address: 10.1.0.12 }
  dal-sql-2.litwareinc.com: { address: 10.2.0.12 }
  atl-chat-1.litwareinc.com: { address: 10.1.0.21 }
  atl-chat-2.litwareinc.com: { address: 10.1.0.22 }
  dal-chat-1.litwareinc.com: { address: 10.2.0.21 }
  dal-chat-2.litwareinc.com: { address: 10.2.0.22 }
  atl-tools.litwareinc.com: { address: 10.1.0.31 }
  dal-tools.litwareinc.com: { address: 10.2.0.31 }
vars:
  pool: atl-cs-001.litwareinc.com
  # The share for log backups. Every SQL Server and every agent must be able to access this path.
  share: '\\files.litwareinc.com\logshipping\mgc'
  separator: '\'
  every: 15m
  retention: 72h
  shell: 'C:\Windows\System32\WindowsPowerShell\v1.0\powershell.exe'
  # Lync Server 2013: [Lync].
  modules: [SkypeForBusiness]
  # For a named instance, as in DAL-SQL-1\RTC: sql_instance: RTC
connections:
  sql: { kind: sqlserver, host: "${host.name}", database: master, user: baton, password: "${secret('sql')}", tls: verify, server_name: "${host.vars.instance}" }
components:
  database:
    on: database
    every: 30s
    probe:
      sql:
        connection: sql
        sql: SELECT state_desc FROM sys.databases WHERE name = 'mgc'
        expect: "size(rows) == 1 && rows[0].state_desc in ['ONLINE', 'RESTORING']"
samples:
  # Role, state and lag of each site's mgc. The standby is lagging beyond SQL Server's restore_threshold, unless max_lag is set here.
  log-shipping:
    on: database
    every: 30s
    action: { mssql.log_shipping.state: { connection: sql, database: mgc } }
runbooks:
  failover: failover.yaml
  failback: failback.yaml
automatic: { manual_only: "the vendor's failover is designed to be a manual process" }
