inputs:
  databases: [logs3]
variants:
  # Every optional setting except "nodes", which the plain runbooks hard-code. A program points the DNS names.
  - both:
      members: { site2: { vars: { licence_server: { host: licences.example.com, port: 7260 } } } }
      vars:
        services: { sql: mssql-server }
        ports: { sql: 14330 }
        managers:
          sql: systemd
          site: systemd
          controlled: { commands: { start: { argv: [/opt/scs, start] }, stop: { argv: [/opt/scs, stop] }, status: { argv: [/opt/scs, status] } } }
        point_name: /opt/point-name
        lookup: /bin/getent
        proxy_connected: /opt/proxy-connected
    short:
      vars: { sql_user: failover, ca_file: /etc/ssl/sql.pem }
      hosts:
        conf2: { vars: { local_point_name: /srv/point-name } }
        apps2: { vars: { local_lookup: /srv/getent, local_proxy_connected: /srv/proxy-connected } }
    plain:
      connections:
        node1: { port: 14330, user: failover, ca_file: /etc/ssl/sql.pem }
        node2: { port: 14330, user: failover, ca_file: /etc/ssl/sql.pem }
      hosts:
        conf2: { vars: { point_name: /srv/point-name } }
        apps2: { vars: { lookup: /srv/getent, proxy_connected: /srv/proxy-connected } }
  # No shared DNS names and no logins.
  - both:
      vars: { names: null, logins: null }
  # Only one shared DNS name.
  - both:
      vars: { names: { config-backup: null } }
