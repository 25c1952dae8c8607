# docs/products/mariadb.md says how the servers are set up. The agents log in as "baton", with the secret "mariadb".
product: mariadb
version: 1
description: MariaDB 10.10 or later with one primary, one replica and GTID replication
settings:
  dump: { required: true, description: "the file for the primary's dump in a rejoin; the member's own data is saved next to it, so leave room for two dumps" }
  port: { since: 10, type: integer, default: 3306, description: the port of both servers }
let:
  db_password: ${secret('mariadb')}
  no_output: output == ''
  prints_zero: output == '0'
  password_environment: { MYSQL_PWD: "${db_password}" }
  # ALTER EVENT stores the session's character set with the event.
  client:
    argv: [/usr/bin/mariadb, -h, "${host.address}", "--port=${vars.port}", -u, baton, --default-character-set=utf8mb4]
    environment: "${password_environment}"
  make_read_only: { argv: [-e, SET GLOBAL read_only = 1] }
  make_writable: { argv: [-e, SET GLOBAL read_only = 0] }
  show_replica_status: [--connect-timeout=3, -e, 'SHOW SLAVE STATUS\G']
  read_scheduler: { argv: [-Ne, "SELECT IF(@@event_scheduler = 'ON', 'ON', 'OFF')"] }
  system_schemas: "('information_schema', 'mysql', 'performance_schema', 'sys')"
  # From MariaDB 12, read_only is an enumeration with several values that refuse writes.
  is_writable: CONCAT(@@global.read_only) IN ('0', 'OFF')
  # MariaDB 11.1 renamed this variable.
  has_read_only_transactions: >-
    EXISTS (SELECT 1 FROM information_schema.global_variables WHERE variable_name IN ('tx_read_only', 'transaction_read_only') AND variable_value = 'ON')
  # ALTER EVENT would make Baton's user the definer.
  alter_event: >-
    CONCAT('ALTER DEFINER = `', REPLACE(REGEXP_REPLACE(definer, '@[^@]*$', ''), '`', '``'), '`@`', SUBSTRING_INDEX(definer, '@', -1),
    '` EVENT `', REPLACE(event_schema, '`', '``'), '`.`', REPLACE(event_name, '`', '``'), '`')
  # An event of a privileged user writes even on a read-only server.
  disable_events: |-
    DELIMITER //
    FOR own IN (SELECT ${alter_event} AS head FROM information_schema.events WHERE status = 'ENABLED')
    DO EXECUTE IMMEDIATE CONCAT(own.head, ' DISABLE ON SLAVE'); END FOR//
    DELIMITER ;
  # The next four are plain text, because "expect", "stopped" and the rules of a sample resolve a name only inside ${…}.
  # No server listens at this host's own address (111 or 115). For another host's address, the client also reports 115 if there is no route.
  is_server_down: stderr.matches('connect to .*[(]11[15][)]')
  has_replication_filter: >-
    output.matches('Replicate_[A-Za-z_]+: [^\n]')
  has_binlog_filter: >-
    output.matches('Binlog_(Do|Ignore)_DB: [^\n]')
  is_unfit: >-
    output.matches('Logging: No|Using_Gtid: No|Read_Only_Transactions: Yes')
defaults:
  exec.*: "${client}"
  exec.run: { repeatable: true }
  wait.until: "${client}"
components:
  # Both servers run. Only the primary accepts writes.
  writes:
    on: db
    exclusive: true
    probe:
      command:
        argv: [/usr/bin/mariadb, -h, "${host.address}", "--port=${vars.port}", -u, baton, -Ne, SELECT @@read_only]
        environment: "${password_environment}"
        # Read-only, or down. Any other error, such as a refused password, proves nothing.
        stopped: output.matches('^(1|ON|NO_LOCK)') || ${is_server_down}
    stop: { exec.run: "${make_read_only}" }
  # A writable server that responds but cannot commit. The probe writes nothing, so it creates no GTID.
  commits:
    on: db
    probe:
      command:
        argv:
          - /usr/bin/mariadb
          - -h
          - ${host.address}
          - --port=${vars.port}
          - -u
          - baton
          - -Ne
          - >-
            SELECT 'tx_read_only is on' FROM DUAL WHERE ${is_writable} AND ${has_read_only_transactions};
            SELECT 'max_connections is reached' FROM information_schema.global_status
            WHERE ${is_writable} AND variable_name = 'threads_connected' AND variable_value > @@max_connections;
            SELECT 'no semi-synchronous replica is connected' FROM information_schema.global_status
            WHERE ${is_writable} AND @@rpl_semi_sync_master_wait_no_slave AND @@rpl_semi_sync_master_timeout > 30000
            AND (variable_name, variable_value) IN (('rpl_semi_sync_master_status', 'ON'), ('rpl_semi_sync_master_clients', '0'))
            HAVING COUNT(*) = 2;
            SET lock_wait_timeout = 2; SET SESSION TRANSACTION READ WRITE;
            EXECUTE IMMEDIATE IF(${is_writable}, 'SELECT 1 FROM mysql.gtid_slave_pos WHERE FALSE FOR UPDATE', 'DO 0');
            SELECT CONCAT('session ', id, ' cannot commit: ', state) FROM information_schema.processlist
            WHERE ${is_writable} AND command IN ('Query', 'Execute') AND time >= 5
            AND state RLIKE '^commit$|backup lock|semi-sync|writing to binlog|free space' LIMIT 1
        environment: "${password_environment}"
        stopped: output != '' || stderr.contains('Lock wait timeout')
  # A replica stores enabled and disabled events alike, so a failover cannot know which to enable.
  events:
    on: db
    probe:
      command:
        argv:
          - /usr/bin/mariadb
          - -h
          - ${host.address}
          - --port=${vars.port}
          - -u
          - baton
          - -Ne
          - >-
            SELECT CONCAT('event ', event_schema, '.', event_name, ' is disabled as on a replica: run ALTER EVENT with ENABLE or DISABLE')
            FROM information_schema.events WHERE status LIKE '%SIDE_DISABLED' AND ${is_writable} AND @@event_scheduler = 'ON' LIMIT 1
        environment: "${password_environment}"
        stopped: size(output) > 0
  # A scheduler that is off on both servers is off on purpose. While the other server does not respond, only the events that
  # a failover has left disabled count.
  event-scheduler:
    on: db
    probe:
      command:
        argv:
          - /usr/bin/mariadb
          - -h
          - ${host.address}
          - --port=${vars.port}
          - -u
          - baton
          - --connect-timeout=2
          - -Ne
          - |
            SELECT DISTINCT CONCAT('cannot run: ', status) FROM information_schema.events
              WHERE status != 'DISABLED' AND ${is_writable} AND @@event_scheduler != 'ON';
            CONNECT information_schema ${group.others[0].db.address};
            SELECT CONCAT('on the other server, event_scheduler is ', @@event_scheduler);
        environment: "${password_environment}"
        stopped: >-
          exit_code == 0 ? output.contains('cannot run') && output.endsWith(' ON') : output.contains('SIDE_DISABLED')
samples:
  replication:
    on: db
    every: 5s
    action:
      exec.check:
        argv: [--connect-timeout=3, --vertical]
        # Errant: the last transaction was written on this server, and not received from a primary.
        # The binary log status comes first, because it also has a Position, and the last field of a name counts.
        # The output must fit in 8 KiB, so a checksum replaces a long list.
        # The last statement times out under a global read lock.
        stdin: |
          SHOW MASTER STATUS;
          SET @applied = @@gtid_slave_pos;
          SELECT IF(${is_writable}, 'Yes', 'No') AS Writable, IF(@@log_bin AND @@log_slave_updates, 'Yes', 'No') AS Logging,
            IF(${has_read_only_transactions}, 'Yes', 'No') AS Read_Only_Transactions,
            CONCAT('0', SUBSTRING_INDEX(@@gtid_current_pos, '-', -1)) AS Position,
            IF(@@gtid_current_pos LIKE CONCAT('%-', @@server_id, '-%') AND @@gtid_current_pos != @applied, 'Yes', 'No') AS Errant;
          SHOW SLAVE STATUS;
          SET sql_mode = '', group_concat_max_len = 4096;
          SELECT IF(SUM(LENGTH(line) + 11) <= 3500, GROUP_CONCAT(line SEPARATOR '\nDatabase: '),
              CONCAT('exactly ', COUNT(*), ' databases with ', SUM(size), ' table(s), checksum ', SUM(CRC32(line)))) AS `Database`
            FROM (SELECT CONCAT(table_schema, ' with ', COUNT(*), ' table(s)') AS line, COUNT(*) AS size FROM information_schema.tables
                  WHERE table_schema NOT IN ${system_schemas} AND table_type != 'TEMPORARY' GROUP BY table_schema) AS listed HAVING COUNT(*) > 0;
          SET lock_wait_timeout = 2; SET SESSION TRANSACTION READ WRITE;
          DELIMITER //
          BEGIN NOT ATOMIC DECLARE EXIT HANDLER FOR 1205 SELECT 'Yes' AS Locked;
            IF NOT ${is_writable} THEN SELECT 1 FROM mysql.gtid_slave_pos WHERE FALSE FOR UPDATE; END IF; END//
    primary: fields.Writable == 'Yes'
    # While only the primary is down, Slave_IO_Running is Connecting.
    healthy: >-
      has(fields.Slave_SQL_Running) && fields.Slave_SQL_Running == 'Yes' && fields.Errant == 'No' && !has(fields.Locked)
      && fields.Slave_IO_Running != 'No' && !${has_replication_filter} && !${has_binlog_filter} && !${is_unfit}
    connected: has(fields.Slave_IO_Running) && fields.Slave_IO_Running == 'Yes'
    reason: >-
      !has(fields.Slave_SQL_Running) ? 'replication is not configured; run the rejoin runbook, or the start runbook for a restarted primary'
      : fields.Errant == 'Yes' ? 'it has an errant transaction that the primary lacks; run the rejoin runbook'
      : fields.Slave_SQL_Running != 'Yes'
      ? (fields.Last_SQL_Errno != '0' ? 'the SQL thread has failed: ' + fields.Last_SQL_Error : 'the SQL thread is stopped; run START SLAVE')
      : ${has_replication_filter} ? 'it has a replication filter; remove it and run the rejoin runbook'
      : ${has_binlog_filter} ? 'it has a binary log filter; remove binlog-do-db and binlog-ignore-db'
      : ${is_unfit} ? 'it needs log-bin, log-slave-updates, MASTER_USE_GTID=slave_pos and tx_read_only = 0 to become the primary'
      : has(fields.Locked) ? 'a global read lock blocks all commits; wait for the backup, or end that session'
      : fields.Last_IO_Errno != '0' ? 'the I/O thread is not connected: ' + fields.Last_IO_Error
      : 'the I/O thread is not running; run START SLAVE'
    lag: "has(fields.Seconds_Behind_Master) && fields.Seconds_Behind_Master != 'NULL' ? int(fields.Seconds_Behind_Master) : null"
    position: int(fields.Position)
    # The replica must have each of the primary's objects, and never has the one that stands for the primary's filter.
    objects: >-
      lines.filter(line, line.startsWith('Database:'))
      + (fields.Writable == 'Yes' && ${has_binlog_filter}
      ? ['changes that a binary log filter on the primary omits (remove it and run the rejoin runbook)'] : [])
    max_lag: 10s
runbooks: { switchover: switchover.yaml, failover: failover.yaml, rejoin: rejoin.yaml, start: start.yaml }
blocks:
  # The password becomes part of CHANGE MASTER, which runs after the role transfer or the restore. No string literal can hold
  # every password, so the statement has it in a comment, and searches its own text.
  check_password:
    steps:
      - name: Check that the password is usable for replication
        exec.check:
          argv: [--comments, --binary-mode, -N]
          stdin: |
            SELECT LOCATE(CHAR(39), info_binary) + LOCATE(CHAR(92), info_binary) -- ${db_password}
              FROM information_schema.processlist WHERE id = CONNECTION_ID();
          expect: "${prints_zero}"
        refuse: Start MariaDB if it is down. Otherwise, give Baton's user a password without single quotes or backslashes
  # A promotion and a rejoin erase the replica's configuration, and an old primary has none. So the options are kept as a fact,
  # in the syntax of CHANGE MASTER. A server without a configuration leaves the earlier ones.
  save_options:
    steps:
      # SQL cannot select from SHOW SLAVE STATUS. The HTML form has no double quotes, so the next step can safely quote it.
      - { name: Read the replica's configuration, exec.check: { argv: [--html, -e, SHOW SLAVE STATUS] }, register: configuration }
      - name: Save the replica's TLS and connection options
        exec.check:
          argv: [--binary-mode, --raw, -N]
          stdin: |
            SET sql_mode = 'NO_BACKSLASH_ESCAPES', group_concat_max_len = 8192;
            SET @html = "${configuration != null ? configuration.output : ''}";
            SET @earlier = "${has(facts.replica_options) ? facts.replica_options.output : ''}";
            SELECT IF(@html = '', @earlier, CONCAT(GROUP_CONCAT(', MASTER_', name, '=', IF(is_text, QUOTE(value), REPLACE(REPLACE(value, 'Yes', 1), 'No', 0))
                ORDER BY name SEPARATOR ''), ', MASTER_HEARTBEAT_PERIOD=',
              (SELECT variable_value FROM information_schema.global_status WHERE variable_name = 'slave_heartbeat_period')))
            FROM (SELECT name, is_text, SUBSTRING_INDEX(SUBSTRING_INDEX(@html, '</TD>',
                    (LENGTH(head) - LENGTH(REPLACE(head, '</TH>', ''))) DIV 5 + 1), '<TD>', -1) AS value
                  FROM (SELECT name, is_text, SUBSTRING_INDEX(@html, CONCAT('<TH>', title, '<'), 1) AS head
                        FROM (SELECT 'CONNECT_RETRY' AS name, 'Connect_Retry' AS title, FALSE AS is_text
                              UNION VALUES ('DELAY', 'SQL_Delay', FALSE), ('SSL', 'Master_SSL_Allowed', FALSE),
                                ('SSL_VERIFY_SERVER_CERT', 'Master_SSL_Verify_Server_Cert', FALSE),
                                ('SSL_CA', 'Master_SSL_CA_File', TRUE), ('SSL_CAPATH', 'Master_SSL_CA_Path', TRUE),
                                ('SSL_CERT', 'Master_SSL_Cert', TRUE), ('SSL_KEY', 'Master_SSL_Key', TRUE),
                                ('SSL_CIPHER', 'Master_SSL_Cipher', TRUE), ('SSL_CRL', 'Master_SSL_Crl', TRUE),
                                ('SSL_CRLPATH', 'Master_SSL_Crlpath', TRUE)) AS wanted) AS located) AS cells;
        register: options
        keep: replica_options
  promote:
    steps:
      - role.transfer: {}
      - { name: Promote the replica, on: new.db, exec.run: { argv: [-e, STOP SLAVE; RESET SLAVE ALL; SET GLOBAL read_only = 0] } }
      - hook: after_promote
  # If an option is repeated, the last value counts.
  replicate_from:
    params: [title, primary]
    optional: { extra_options: "" }
    steps:
      - name: "${title}"
        exec.run:
          stdin: |
            STOP SLAVE;
            CHANGE MASTER TO MASTER_HOST='${primary.db.address}', MASTER_PORT=${vars.port}, MASTER_USER='baton', MASTER_PASSWORD='${db_password}',
              MASTER_CONNECT_RETRY=2, MASTER_USE_GTID=slave_pos${options.output}${extra_options};
            START SLAVE;
