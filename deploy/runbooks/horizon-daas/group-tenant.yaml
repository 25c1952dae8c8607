# A tenant organisation's pair of appliances. Copy this file, fill in your own names and addresses, and apply it.
group: desktone-org1001
description: Tenant organisation 1001
product: horizon-daas
primary: a
members:
  a: { site: dc1, hosts: { appliance: ta-a } }
  b: { site: dc1, hosts: { appliance: ta-b } }
# The capabilities are changed in the fdb of the service provider's primary appliance.
roles:
  provider: [sp-a, sp-b]
hosts:
  ta-a:
    address: 10.0.1.11
    vars:
      root: ""
      slon_scripts:
        fdb: /usr/local/desktone/scripts/start_slon_fdb.sh
        edb: /usr/local/desktone/scripts/start_slon_edb.sh
        avdb: /usr/local/desktone/scripts/start_slon_avdb.sh
      # watchdog_scripts: { slon_watchdog: /usr/local/desktone/scripts/start_slon_watchdog.sh }
  ta-b:
    address: 10.0.1.12
    vars:
      root: ""
      slon_scripts:
        fdb: /usr/local/desktone/scripts/start_slon_fdb.sh
        edb: /usr/local/desktone/scripts/start_slon_edb.sh
        avdb: /usr/local/desktone/scripts/start_slon_avdb.sh
      # watchdog_scripts: { slon_watchdog: /usr/local/desktone/scripts/start_slon_watchdog.sh }
  sp-a: { address: 10.0.0.11 }
  sp-b: { address: 10.0.0.12 }
vars:
  databases: [fdb, edb, avdb]
  av_database: avdb
  # The same hosts as in roles.provider.
  provider_hosts: [sp-a, sp-b]
  # Watchdog processes that restart slon. They are stopped before slon, and restarted by each host's watchdog_scripts.
  watchdogs: [slon_watchdog]
  # Health check of each service: http://ADDRESS:PORT/ with status 200. "baton plan GROUP switchover" tests it on the
  # running service.
  ports: { dtService: 8080, av-manager: 8081, diagnose: 8082 }
  # List a service here instead if it uses TLS or returns another status:
  # pages: { dtService: { scheme: https, port: 443, path: /, status: 302 } }
  # The key that lists the servers in fdb.properties and similar files, if it is not db.hosts:
  # hosts_key: db.hosts
  # With av-setup-once installed on the appliances, a failover resumes automatically after a crash during av-setup:
  # av_setup: /usr/local/lib/baton/av-setup-once
  # av_setup_done: /var/lib/baton/av-setup.done
connections:
  fdb: { host: "${host.address}", database: fdb, user: slony, password: "${secret('slony')}" }
  provider: { host: "${host.address}", database: fdb, user: slony, password: "${secret('slony')}" }
samples:
  # Role, state and lag in "baton status". A standby that is not ready, and a second primary, raise an alert.
  replication:
    on: appliance
    every: 10s
    action:
      slony.state:
        cluster: "${has(vars.cluster) ? vars.cluster : 'slony'}"
        databases: "${vars.databases}"
        server:
          name: "${host.name}"
          address: "${host.address}"
          port: "${has(vars.port) ? vars.port : 5432}"
          user: "${has(vars.slony_user) ? vars.slony_user : 'slony'}"
          password: "${secret('slony')}"
components:
  database:
    on: appliance
    every: 10s
    probe: { sql: { connection: fdb, sql: "select 1 as one", expect: "rows[0].one == 1" } }
  dtService:
    on: appliance
    every: 10s
    probe: { service: { name: dtService, manager: sysv } }
runbooks:
  failover: enable-writes.yaml
  promote: promote-tenant.yaml
  rejoin: rejoin.yaml
  switchover: switchover.yaml
automatic: { manual_only: "the vendor's procedure requires an operator's decision" }
