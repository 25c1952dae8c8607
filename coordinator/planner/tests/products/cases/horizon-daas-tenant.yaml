facts:
  - { evidence: {} }
inputs:
  provider: [sp-a, sp-b]
variants:
  - both:
      vars:
        databases: [fdb, edb]
        av_database: edb
        provider_hosts: [sp-b]
        cluster: daas
        port: 5433
        slony_user: replicator
        services: [diagnose, dtService, av-manager]
        pages: { dtService: { scheme: https, port: 443, path: /health, status: 302 } }
        release: /opt/desktone
        properties: { fdb: f.properties, edb: e.properties, avdb: av.properties }
        hosts_key: db.servers
        diagnose: /opt/diagnose.properties
        jdbc_options: ssl=false
        av_setup: /usr/local/lib/baton/av-setup-once
        av_setup_done: /var/lib/baton/av-setup.done
        dumps: /data
      hosts:
        ta-b:
          vars:
            root: /lab/b
            only: /lab/b/
            slon_scripts: { fdb: /opt/fdb.sh, edb: /opt/edb.sh, avdb: /opt/avdb.sh }
            watchdog_scripts: { slon_watchdog: /opt/watchdog.sh }
    # The product derives its connections from the settings. The plain file states the port and user again.
    plain:
      connections: { fdb: { port: 5433, user: replicator }, provider: { port: 5433, user: replicator } }
  # provider_hosts follows the role, and the other properties files keep their defaults.
  - both:
      roles: { provider: [sp-a, sp-b, sp-c] }
      hosts: { sp-c: { address: 10.0.0.13 } }
      vars: { services: [dtService], ports: { dtService: null }, properties: { avdb: conf/avdb.properties } }
    plain:
      vars: { provider_hosts: [sp-a, sp-b, sp-c], properties: { fdb: conf/fdb.properties, edb: edb.properties } }
