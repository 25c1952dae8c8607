group: framework
use: genesys-framework@1
primary: site1
members:
  site1: { site: site1, hosts: { database: node1, config: conf1, config-backup: conf1b, scs: conf1, message-server: conf1 } }
  site2: { site: site2, hosts: { database: node2, config: conf2, config-backup: conf2b, scs: conf2, message-server: conf2 } }
# Roles that run at both sites, regardless of which is primary. config-proxy lists both hosts of each site's proxy pair.
roles: { site-scs: [apps1, apps2], config-proxy: [apps1, proxy1b, apps2, proxy2b], components: [apps1, apps2] }
hosts:
  # The agents of node1 and node2 run on Linux hosts next to the SQL Servers. "address" is the SQL Server's address.
  node1: { address: 10.1.0.11, vars: { dns_name: node1.example.com, instance: NODE1, backups: 'D:\Backup\' } }
  node2: { address: 10.2.0.11, vars: { dns_name: node2.example.com, instance: NODE2, backups: 'D:\Backup\' } }
  conf1: { address: 10.1.0.12 }
  conf1b: { address: 10.1.0.13 }
  conf2: { address: 10.2.0.12 }
  conf2b: { address: 10.2.0.13 }
  apps1: { address: 10.1.0.14, site: site1 }
  apps2: { address: 10.2.0.14, site: site2 }
  proxy1b: { address: 10.1.0.15, site: site1 }
  proxy2b: { address: 10.2.0.15, site: site2 }
vars:
  ag: Framework
  databases: [config, logs1, logs2]
  logins: [genesys]
  share: '\\files.example.com\framework\'
  services: { config: confserv, config-backup: confserv-backup, scs: scs-master, message-server: message-server, site-scs: scs, config-proxy: confserv-proxy }
  programs: { config: /opt/genesys/confserv/confserv, scs: /opt/genesys/scs-master/scs, message-server: /opt/genesys/message-server/MessageServer }
  components: [tserver, statserver]
  ports: { config: 8888, scs: 7500, message-server: 7120, config-proxy: 8889 }
  names: { config: config.example.com, config-backup: config-backup.example.com }
