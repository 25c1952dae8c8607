runbook: restore-pgbouncer
description: Point PgBouncer at the primary, and resume it
steps:
  - name: Point PgBouncer at the primary
    on: pgbouncer
    unreachable: skip
    pgbouncer.route: { pooler: "${pooler}", primary: "${old.database.vars.pgbouncer_host}" }
