# PgBouncer does not look for the primary, so each move rewrites its entry, unless that names a virtual IP. It runs on the
# hosts of the role "pgbouncer".
product: pgbouncer
version: 1
description: Pause PgBouncer during a move, and point it to the new primary
requires: [postgresql]
settings:
  pgbouncer:
    fields:
      database: { default: "${group.name}", description: "the entry under [databases], which is rewritten with only host and port" }
      rewrite: { type: boolean, default: true, description: "false if the entry names a virtual IP; list virtual-ip before pgbouncer" }
      config: { default: /etc/pgbouncer/pgbouncer.ini, description: the file that contains the entry }
      port: { type: integer, default: 6432, description: the port of the admin console }
      socket_dir: { default: /var/run/postgresql, description: the directory of PgBouncer's socket }
      user: { default: postgres, description: "the user that PgBouncer runs as, who needs no password for the admin console" }
      psql: { default: "${vars.bin_dir}/psql", description: psql on the PgBouncer hosts }
defaults:
  exec.run:
    argv: ["${vars.pgbouncer.psql}", -Xw, -h, "${vars.pgbouncer.socket_dir}", -p, "${string(vars.pgbouncer.port)}", -U, pgbouncer]
    user: "${vars.pgbouncer.user}"
    repeatable: true
hooks:
  before_stop:
    # PAUSE waits for open transactions. Those that outlast the timeout are ended when the primary stops.
    - name: Pause PgBouncer
      on: pgbouncer
      unreachable: skip
      on_failure: continue
      timeout: 5s
      exec.run: { argv: [-c, PAUSE] }
      undo:
        exec.run:
          argv: [-c, RESUME]
          expect: exit_code == 0 || stderr.matches('not paused|No such file|Connection refused')
  after_promote:
    - name: Point PgBouncer at the new primary
      when: vars.pgbouncer.rewrite
      on: pgbouncer
      unreachable: skip
      file.line:
        path: "${vars.pgbouncer.config}"
        matching: "^${vars.pgbouncer.database} *="
        line: "${vars.pgbouncer.database} = host=${new.database.address} port=${vars.port}"
    - name: Reload and resume PgBouncer
      on: pgbouncer
      unreachable: skip
      exec.run:
        argv: [-v, ON_ERROR_STOP=1, -c, RELOAD, -c, RESUME]
        expect: exit_code == 0 || stderr.contains('not paused')
