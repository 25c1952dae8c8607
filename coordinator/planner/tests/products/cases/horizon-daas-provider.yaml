facts:
  - { evidence: {} }
inputs:
  provider: [sp-a, sp-b]
variants:
  - both:
      vars:
        databases: [fdb, avdb]
        av_database: avdb
        provider_hosts: [sp-a, sp-b]
        cluster: daas
        port: 5433
        slony_user: replicator
        pages: { dtService: { scheme: https, port: 443, path: /health, status: 302 }, diagnose: { scheme: http, port: 81, path: /, status: 204 } }
        release: /opt/desktone
        properties: { fdb: f.properties, edb: e.properties, avdb: av.properties }
        hosts_key: db.servers
        diagnose: /opt/diagnose.properties
        jdbc_options: ssl=false
        av_setup: /usr/local/lib/baton/av-setup-once
        av_setup_done: /var/lib/baton/av-setup.done
        dumps: /data
      hosts:
        sp-a:
          vars: { root: /lab/a, only: /lab/a/, slon_scripts: { fdb: /opt/fdb.sh, avdb: /opt/avdb.sh }, watchdog_scripts: { slon_watchdog: /opt/watchdog.sh } }
    # The product derives its connection from the settings. The plain file states the port and user again.
    plain:
      connections: { fdb: { port: 5433, user: replicator } }
  # No av-setup, diagnose service, health checks or watchdogs.
  - both:
      vars: { services: [dtService], ports: { dtService: null }, watchdogs: [] }
  # "promote" and "rejoin" refuse a third member.
  - both:
      members: { c: { site: dc2, hosts: { appliance: sp-c } } }
      hosts: { sp-c: { address: 10.0.0.13, vars: { root: "", slon_scripts: { fdb: /opt/fdb.sh } } } }
