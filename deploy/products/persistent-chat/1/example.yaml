# A pool stretched over two data centres. Name hosts by their FQDN, as in the pool's topology.
group: persistent-chat
description: Persistent Chat pool of Atlanta and Dallas
use: persistent-chat@1
primary: atlanta
members:
  # Omit "mirror" and mirror_share if a data centre has no mirror. "tools" is a server with the Management Shell.
  atlanta:
    site: atlanta
    vars: { mirror_share: '\\atl-files.litwareinc.com\mirroring' }
    hosts: { database: atl-sql-1.litwareinc.com, mirror: atl-sql-2.litwareinc.com,
      chat: [atl-chat-1.litwareinc.com, atl-chat-2.litwareinc.com], tools: atl-tools.litwareinc.com }
  dallas:
    site: dallas
    vars: { mirror_share: '\\dal-files.litwareinc.com\mirroring' }
    hosts: { database: dal-sql-1.litwareinc.com, mirror: dal-sql-2.litwareinc.com,
      chat: [dal-chat-1.litwareinc.com, dal-chat-2.litwareinc.com], tools: dal-tools.litwareinc.com }
hosts:
  atl-sql-1.litwareinc.com: { address: 10.1.0.11, vars: { instance: ATL-SQL-1, received: 'D:\LogShipping\mgc' } }
  dal-sql-1.litwareinc.com: { address: 10.2.0.11, vars: { instance: DAL-SQL-1, received: 'D:\LogShipping\mgc' } }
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
  share: '\\files.litwareinc.com\logshipping\mgc'
