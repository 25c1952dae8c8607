# MariaDB is read-only after each start. This makes the primary accept writes again.
runbook: start
defaults:
  exec.run: { argv: [/usr/bin/mariadb, -h, "${host.address}", -u, baton], environment: { MYSQL_PWD: "${secret('mariadb')}" }, repeatable: true }
  exec.check: { argv: [/usr/bin/mariadb, -h, "${host.address}", -u, baton], environment: { MYSQL_PWD: "${secret('mariadb')}" } }
prechecks:
  - name: Check that the primary is up and is not a replica
    on: old.db
    exec.check: { argv: [--connect-timeout=3, -e, 'SHOW SLAVE STATUS\G'], expect: output == '' }
    refuse: Start MariaDB on ${old.name}. If it is up, check SHOW SLAVE STATUS there
steps:
  - { name: Make the primary writable, on: old.db, exec.run: { argv: [-e, SET GLOBAL read_only = 0] } }
