# Genesys Framework over two sites, its databases in an availability group. Copy this file, put in your own names and
# addresses, and apply it:
#   baton check group.yaml && baton apply group.yaml
group: framework
description: Genesys Framework, sites 1 and 2
product: genesys-framework
primary: site1
members:
  site1: { site: site1, hosts: { database: node1, config: conf1, config-backup: conf1b, scs: conf1, message-server: conf1 } }
  site2: { site: site2, hosts: { database: node2, config: conf2, config-backup: conf2b, scs: conf2, message-server: conf2 } }
# What runs at both sites, whichever is primary.
roles:
  site-scs: [apps1, apps2]
  # Both of each site's pair.
  config-proxy: [apps1, proxy1b, apps2, proxy2b]
  components: [apps1, apps2]
hosts:
  # The agents of node1 and node2 run on Linux hosts beside the SQL Servers; "address" is the server's. "instance" is what
  # SELECT @@SERVERNAME says there; "backups" is where that instance may write, with the last separator.
  node1: { address: 10.1.0.11, vars: { connection: node1, instance: NODE1, backups: 'D:\Backup\' } }
  node2: { address: 10.2.0.11, vars: { connection: node2, instance: NODE2, backups: 'D:\Backup\' } }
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
  # The Configuration database, and the Log Message Server databases of both sites.
  databases: [config, logs1, logs2]
  # The logins by which Genesys' servers enter these databases. Each must be at both nodes, with the same SID.
  logins: [genesys]
  # A directory that both instances see under this path, for reseed and add-database; with the last separator.
  share: '\\files.example.com\framework\'
  # Each service as its host's service manager knows it.
  services:
    sql: MSSQLSERVER
    config: confserv
    config-backup: confserv-backup
    scs: scs-master
    message-server: message-server
    site-scs: scs
    config-proxy: confserv-proxy
  # The Framework components that a site's Solution Control Server controls, by service, in the order of their start.
  components: [tserver, statserver]
  # How these services are started, stopped and asked: "auto" is the host's service manager. For those that your Solution
  # Control Server is to start, put in your own commands (the "manager" of service.start in docs/actions.md). For SQL Server also "person":
  # somebody is asked to start it.
  managers: { sql: person, site: auto, controlled: auto }
  ports: { sql: 1433, config: 8888, scs: 7500, message-server: 7120, config-proxy: 8889 }
  # The two names that the Configuration Server pairs of both sites share, and the program that points one of them to an address: it is
  # given both. Without the program a person is asked to do it. Leave out "names" where the proxies know both pairs by their addresses.
  names: { config: config.example.com, config-backup: config-backup.example.com }
  # point_name: /usr/local/lib/baton/point-name
  # Exits 0 on a proxy's host while the proxy at $1 is connected to the Configuration Server at $2. Copy it to the hosts.
  proxy_connected: /usr/local/lib/baton/proxy-connected
# Each instance by the name that is in its certificate; "ca_file" where the host does not know the authority that signed it.
connections:
  node1: { kind: sqlserver, host: node1.example.com, database: master, user: baton, password: "${secret('sql')}", tls: verify, server_name: NODE1 }
  node2: { kind: sqlserver, host: node2.example.com, database: master, user: baton, password: "${secret('sql')}", tls: verify, server_name: NODE2 }
# What may run at the primary site alone. Solution Control Server can start it past its service manager, so its processes count: it is not
# taken for stopped while one lives, and at the other site the agent stops it. "program" is the executable itself. Where others run
# the same one (a proxy is a Configuration Server too), add what their arguments alone do not contain: arguments_contain.
components:
  confserv:
    on: config
    exclusive: true
    probe: { process: { program: /opt/genesys/confserv/confserv } }
    stop: { service.stop: { name: "${vars.services.config}", manager: "${vars.managers.site}" } }
  confserv-backup:
    on: config-backup
    exclusive: true
    probe: { process: { program: /opt/genesys/confserv/confserv } }
    stop: { service.stop: { name: "${vars.services['config-backup']}", manager: "${vars.managers.site}" } }
  scs-master:
    on: scs
    exclusive: true
    probe: { process: { program: /opt/genesys/scs-master/scs } }
    stop: { service.stop: { name: "${vars.services.scs}", manager: "${vars.managers.site}" } }
  message-server:
    on: message-server
    exclusive: true
    probe: { process: { program: /opt/genesys/message-server/MessageServer } }
    stop: { service.stop: { name: "${vars.services['message-server']}", manager: "${vars.managers.site}" } }
# The replication state of both nodes, for "baton status", alerts and the data-loss estimate of a failover.
samples:
  ag:
    on: database
    every: 10s
    action: { mssql.ag.sample: { group: "${vars.ag}", connection: "${host.vars.connection}" } }
runbooks:
  start: start.yaml
  failover: failover.yaml
  switchback: switchback.yaml
  reseed: reseed.yaml
  add-database: add-database.yaml
automatic: { manual_only: "the vendor's procedure is a person's decision, and it may lose data" }
