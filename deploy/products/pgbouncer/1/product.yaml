# PgBouncer does not look for the primary, so each move changes the host of its entries. It runs on the hosts
# of the role "pgbouncer".
product: pgbouncer
version: 1
description: Pause PgBouncer during a move, and point it to the new primary
requires: [postgresql]
settings:
  pgbouncer:
    fields:
      database: { default: "${group.name}", description: "the entry under [databases] that must point to the primary" }
      rewrite: { type: boolean, default: true, description: "false if the entry names an address that follows the primary" }
      config: { default: /etc/pgbouncer/pgbouncer.ini, description: the file that contains the entry }
      port: { type: integer, default: 6432, description: the port of the admin console }
      socket_dir: { default: /var/run/postgresql, description: "the directory of PgBouncer's socket, or of each process's, separated by commas" }
      user: { default: postgres, description: "the user that PgBouncer runs as, who needs no password for the admin console" }
      psql: { default: "${vars.bin_dir}/psql", description: psql on the PgBouncer hosts }
      login_user: { default: "", description: "a user who must reach the primary through the entry, with the secret pgbouncer_password" }
      login_host: { default: 127.0.0.1, description: the address at which that user connects to PgBouncer }
  pgbouncer_host: { since: 2, on: database, default: "${host.address}", description: the entries' host while this host is primary }
let:
  virtual_ips: ${[]}
  dns_names: ${[]}
  pooler:
    psql: "${vars.pgbouncer.psql}"
    user: "${vars.pgbouncer.user}"
    socket_dir: "${vars.pgbouncer.socket_dir}"
    port: "${vars.pgbouncer.port}"
    config: "${vars.pgbouncer.config}"
    database: "${vars.pgbouncer.database}"
    servers: "${group.members.map(member, group.members[member].database.vars.pgbouncer_host)}"
    server_port: "${vars.port}"
    aliases: "${virtual_ips + dns_names}"
components:
  pgbouncer:
    on: pgbouncer
    every: 2s
    checks: 2
    route: restore-pgbouncer
    probe: { pgbouncer: { pooler: "${pooler}", primary: "${group.members[group.primary].database.vars.pgbouncer_host}" } }
runbooks: { restore-pgbouncer: restore.yaml }
automatic:
  repairs:
    # Below the database's repairs. It waits longer than the probe needs to see that the last repair has worked.
    restore-pgbouncer:
      priority: 5
      for: 3s
      rate_limit: 10/1m
      when: member.is_primary && group.primary_is_up && 'pgbouncer' in group.repairable_components
hooks:
  precheck:
    - name: Check that PgBouncer's entries can be moved
      only: planned
      on: pgbouncer
      unreachable: skip
      pgbouncer.check:
        pooler: "${pooler}"
        from: "${old.database.vars.pgbouncer_host}"
        primary: "${new.database.vars.pgbouncer_host}"
      refuse: Correct PgBouncer's file or the settings under vars.pgbouncer
  # PAUSE waits for open transactions. Those that outlast the wait are ended when the primary stops. Those on a failed
  # primary never end.
  before_stop:
    - name: Pause PgBouncer
      only: planned
      on: pgbouncer
      unreachable: skip
      on_failure: continue
      timeout: 8s
      pgbouncer.pause: { pooler: "${pooler}", primary: "${old.database.vars.pgbouncer_host}", wait: 5s }
      undo: { pgbouncer.pause: { pooler: "${pooler}", primary: "${old.database.vars.pgbouncer_host}", resume: true } }
  after_promote:
    - name: Point PgBouncer at the new primary
      on: pgbouncer
      unreachable: skip
      retry: { attempts: 2, delay: 1s }
      pgbouncer.route:
        pooler: "${pooler}"
        from: "${old.database.vars.pgbouncer_host}"
        primary: "${new.database.vars.pgbouncer_host}"
cases:
  - { when: "!vars.pgbouncer.rewrite", let: { pooler: { config: null } } }
  - when: vars.pgbouncer.login_user != ''
    let:
      pooler:
        login:
          host: "${vars.pgbouncer.login_host}"
          user: "${vars.pgbouncer.login_user}"
          password: "${secret('pgbouncer_password')}"
  - { when: has(vars.virtual_ip), let: { virtual_ips: "${[vars.virtual_ip]}" } }
  - { when: has(vars.dns) && has(vars.dns.name), let: { dns_names: "${[vars.dns.name]}" } }
