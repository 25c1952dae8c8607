# Both servers run. No write is lost. If a step fails before the role transfer, the old primary accepts writes again.
runbook: switchover
on_failure: rollback
defaults:
  exec.run: { argv: [/usr/bin/mariadb, -h, "${host.address}", -u, baton], environment: { MYSQL_PWD: "${secret('mariadb')}" }, repeatable: true }
  exec.check: { argv: [/usr/bin/mariadb, -h, "${host.address}", -u, baton], environment: { MYSQL_PWD: "${secret('mariadb')}" } }
  wait.until: { argv: [/usr/bin/mariadb, -h, "${host.address}", -u, baton], environment: { MYSQL_PWD: "${secret('mariadb')}" } }
prechecks:
  - name: Check that the replica is replicating
    on: new.db
    exec.check:
      argv: [--connect-timeout=3, -e, 'SHOW SLAVE STATUS\G']
      expect: "output.contains('Slave_IO_Running: Yes') && output.contains('Slave_SQL_Running: Yes')"
    refuse: Check SHOW SLAVE STATUS on ${new.name}, or run "baton run ${group.name} rejoin -i member=${new.name}"
steps:
  # This waits for running writes and table locks, and blocks new writes meanwhile.
  - name: Make the old primary read-only
    on: old.db
    exec.run: { argv: [-e, SET lock_wait_timeout = 5; SET GLOBAL read_only = 1] }
    undo: { exec.run: { argv: [-e, SET GLOBAL read_only = 0] } }
  - { name: Read the old primary's last GTID, on: old.db, exec.check: { argv: [-Ne, SELECT @@gtid_binlog_pos] }, register: last }
  - name: Wait until the replica has applied that GTID
    on: new.db
    exec.check: { argv: [-Ne, "SELECT MASTER_GTID_WAIT('${last.output}', 30)"], expect: output == '0' }
  - role.transfer: {}
  - { name: Promote the replica, on: new.db, exec.run: { argv: [-e, STOP SLAVE; RESET SLAVE ALL; SET GLOBAL read_only = 0] } }
  - name: Make the old primary a replica
    on: old.db
    exec.run:
      stdin: |
        STOP SLAVE;
        CHANGE MASTER TO MASTER_HOST='${new.db.address}', MASTER_USER='baton', MASTER_PASSWORD='${secret('mariadb')}',
          MASTER_CONNECT_RETRY=2, MASTER_USE_GTID=slave_pos, MASTER_DEMOTE_TO_SLAVE=1;
        START SLAVE;
