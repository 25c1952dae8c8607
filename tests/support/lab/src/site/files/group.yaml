# The lab appends "hosts".
group: web
stateless: true
depends_on: [orders]
primary: e
members:
  e: { site: east, hosts: { app: web1 } }
  w: { site: west, hosts: { app: web2 } }
components:
  web: { on: app, exclusive: true, every: 1s, probe: { service: { name: web, manager: sysv } } }
lease: { lasts: 10s, stop_within: 1s }
objective: { served_by: web, back_within: 2m }
runbooks: { start: start.yaml, switchover: switchover.yaml, failover: failover.yaml }
blocks:
  start_application:
    steps:
      - name: Point the application to the primary of orders
        file.edit: { path: "${host.vars.settings}", set: { /database_host: "${dependencies.orders.database.address}" } }
      - { name: Start the application, service.start: { name: web, manager: sysv } }
