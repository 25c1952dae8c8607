runbook: restore-pgbouncer
description: Point PgBouncer at the primary, and resume it
steps:
  - name: Point PgBouncer at the primary
    on: pgbouncer
    unreachable: skip
    timeout: 10s
    pgbouncer.route: { pooler: "${pooler}", primary: "${old.database.address}" }
