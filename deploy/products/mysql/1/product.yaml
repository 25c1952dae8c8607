# docs/products/mariadb.md says how the servers are set up. The agents log in as "baton", with the secret "mysql".
product: mysql
version: 1
description: MySQL 8.4 or 9 with one primary, one replica and GTID replication
settings:
  save_dir: { required: true, description: "the directory in which a rejoin saves the member's errant transactions, or else a dump of its data" }
  port: { type: integer, default: 3306, description: the port of both servers }
  bin_dir: { default: /usr/bin, description: "the directory that contains mysql, mysqlbinlog and mysqldump" }
let:
  db_password: ${secret('mysql')}
  no_output: output == ''
  password_environment: { MYSQL_PWD: "${db_password}" }
  # Events' names need the character set, and GTID sets contain line breaks, which only --raw leaves as they are.
  client: ["${vars.bin_dir}/mysql", -h, "${host.address}", "--port=${vars.port}", -u, baton, --connect-timeout=3,
    --default-character-set=utf8mb4, --binary-mode, --raw]
  # This also stops administrators and scheduled events. Turning read_only off turns both off.
  make_read_only: { argv: "${client}", stdin: SET GLOBAL super_read_only = 1 }
  make_writable: { argv: "${client}", stdin: SET GLOBAL read_only = 0 }
  show_replica_status: [--vertical, -e, SHOW REPLICA STATUS]
  system_schemas: "('information_schema', 'mysql', 'performance_schema', 'sys')"
  # A clone first drops the data. The record of its failure survives a restart.
  has_unfinished_clone: EXISTS (SELECT 1 FROM performance_schema.clone_status WHERE destination = 'LOCAL INSTANCE' AND state != 'Completed')
  # ALTER EVENT would make Baton's user the definer.
  alter_event: >-
    CONCAT('ALTER DEFINER = `', REPLACE(REGEXP_REPLACE(definer, '@[^@]*$', ''), '`', '``'), '`@`', SUBSTRING_INDEX(definer, '@', -1),
    '` EVENT `', REPLACE(event_schema, '`', '``'), '`.`', REPLACE(event_name, '`', '``'), '`')
  # The statements need super_read_only off, so the scheduler is paused meanwhile: an event of a privileged user ignores read_only.
  disabling_query: >-
    SELECT CONCAT(IF(@@event_scheduler = 'ON', 'SET GLOBAL event_scheduler = OFF; ', ''), 'SET GLOBAL super_read_only = 0; ',
    GROUP_CONCAT(${alter_event}, ' DISABLE ON REPLICA;' SEPARATOR ' '), ' SET GLOBAL super_read_only = ', @@super_read_only, ';',
    IF(@@event_scheduler = 'ON', ' SET GLOBAL event_scheduler = ON;', ''))
    FROM information_schema.events WHERE status = 'ENABLED' HAVING COUNT(*) > 0
  # The next six are plain text, because "expect", "stopped" and the rules of a sample resolve a name only inside ${…}.
  is_server_down: stderr.matches('connect to .*[(]111[)]')
  is_replicating: "output.contains('Replica_IO_Running: Yes') && output.contains('Replica_SQL_Running: Yes')"
  has_replication_filter: >-
    output.matches('Replicate_[A-Za-z_]+: [^\n]')
  has_binlog_filter: >-
    output.matches('Binlog_(Do|Ignore)_DB: [^\n]')
  is_unfit: >-
    output.matches('Logging: No|Read_Only_Transactions: Yes')
  # A registered result is truncated at 8 KiB.
  fits_in_result: size(output) < 7500
  # Allows "tee" and "source", which are needed only for a script that does not fit in a result.
  file_options: [--binary-mode=0, --loose-commands=1, --loose-system-command=0]
defaults:
  exec.check: { argv: "${client}", environment: "${password_environment}" }
  wait.until: { argv: "${client}", environment: "${password_environment}" }
  # Without argv, because exec.run also runs other programs from bin_dir.
  exec.run: { environment: "${password_environment}", repeatable: true }
components:
  # Both servers run. Only the primary accepts writes.
  writes:
    on: db
    exclusive: true
    probe:
      command:
        argv: ["${vars.bin_dir}/mysql", -h, "${host.address}", "--port=${vars.port}", -u, baton, -Ne, SELECT @@read_only]
        environment: "${password_environment}"
        # Read-only, or down. Any other error, such as a refused password, proves nothing.
        stopped: output == '1' || ${is_server_down}
    stop: { exec.run: "${make_read_only}" }
  # A writable server that responds but cannot commit. The probe writes nothing, so it creates no GTID.
  commits:
    on: db
    probe:
      command:
        argv:
          - ${vars.bin_dir}/mysql
          - -h
          - ${host.address}
          - --port=${vars.port}
          - -u
          - baton
          - -Ne
          - >-
            SELECT 'transaction_read_only is on' FROM DUAL WHERE NOT @@read_only AND @@global.transaction_read_only;
            SELECT 'max_connections is reached' FROM performance_schema.global_status
            WHERE NOT @@read_only AND variable_name = 'threads_connected' AND variable_value > @@max_connections;
            SELECT 'no semi-synchronous replica is connected'
            FROM (TABLE performance_schema.global_status UNION ALL TABLE performance_schema.global_variables) AS known
            WHERE NOT @@read_only AND variable_name LIKE 'rpl_semi_sync_%' AND CASE REGEXP_REPLACE(variable_name, '.*_(source|master)_', '')
            WHEN 'status' THEN variable_value = 'ON' WHEN 'clients' THEN variable_value = '0' WHEN 'timeout' THEN variable_value + 0 > 30000 END
            HAVING COUNT(*) = 3;
            SET SESSION TRANSACTION READ WRITE;
            SET lock_wait_timeout = 2, @probe = IF(@@read_only, 'DO 0', 'SELECT 1 FROM mysql.servers WHERE FALSE FOR UPDATE');
            PREPARE probe FROM @probe; EXECUTE probe;
            SELECT CONCAT('session ', id, ' cannot commit: ', state) FROM performance_schema.processlist
            WHERE NOT @@read_only AND command IN ('Query', 'Execute') AND time >= 5
            AND state RLIKE 'handler commit|commit lock|semi-sync|disk space' LIMIT 1
        environment: "${password_environment}"
        stopped: output != '' || stderr.contains('Lock wait timeout')
  # A replica stores enabled and disabled events alike, so a failover cannot know which to enable.
  events:
    on: db
    probe:
      command:
        argv:
          - ${vars.bin_dir}/mysql
          - -h
          - ${host.address}
          - --port=${vars.port}
          - -u
          - baton
          - -Ne
          - >-
            SELECT CONCAT('event ', event_schema, '.', event_name, ' is disabled as on a replica: run ALTER EVENT with ENABLE or DISABLE')
            FROM information_schema.events WHERE status LIKE '%SIDE_DISABLED' AND NOT @@read_only AND @@event_scheduler = 'ON' LIMIT 1
        environment: "${password_environment}"
        stopped: size(output) > 0
  # A scheduler that is off on both servers is off on purpose. While the other server does not respond, only the events that
  # a failover has left disabled count.
  event-scheduler:
    on: db
    probe:
      command:
        argv:
          - ${vars.bin_dir}/mysql
          - -h
          - ${host.address}
          - --port=${vars.port}
          - -u
          - baton
          - --connect-timeout=2
          # The client of MySQL 9 needs this for CONNECT.
          - --loose-commands
          - -Ne
          - |
            SELECT DISTINCT CONCAT('cannot run: ', status) FROM information_schema.events
              WHERE status != 'DISABLED' AND NOT @@read_only AND @@event_scheduler != 'ON';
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
        argv: [--vertical]
        # Position counts the executed transactions.
        # History has the GTIDs that did not originate on the current primary. It is constant between moves, so both servers
        # must report the same. Replication continues despite an errant transaction, and only this comparison shows one.
        # The binary log status comes first, because it also has a Position, and the last field of a name counts.
        # The output must fit in 8 KiB, so a checksum replaces a long list.
        stdin: |
          SHOW BINARY LOG STATUS;
          SET @primary = IFNULL((SELECT source_uuid FROM performance_schema.replication_connection_status
            WHERE channel_name = '' AND @@read_only), @@server_uuid);
          SET @history = TRIM(',' FROM REGEXP_REPLACE(@@global.gtid_executed, CONCAT('[[:space:]]|', @primary, '[^,]*,?'), ''));
          SELECT IF(@@read_only, 'No', 'Yes') AS Writable, IF(${has_unfinished_clone}, 'No', 'Yes') AS Complete,
            IF(@@log_bin AND @@log_replica_updates, 'Yes', 'No') AS Logging,
            IF(@@global.transaction_read_only, 'Yes', 'No') AS Read_Only_Transactions,
            CAST(IFNULL(SUM(SUBSTRING_INDEX(part, '-', -1) - SUBSTRING_INDEX(part, '-', 1) + 1), 0) AS UNSIGNED) AS Position,
            CONCAT('[', IF(LENGTH(@history) <= 200, @history, CONCAT('checksum ', CRC32(@history))), ']') AS History
            FROM JSON_TABLE(CONCAT('["', REGEXP_REPLACE(@@global.gtid_executed, '[:,[:space:]]+', '","'), '"]'),
              '$[*]' COLUMNS (part VARCHAR(64) PATH '$')) AS parts
            WHERE part RLIKE '^[0-9]+(-[0-9]+)?$';
          SHOW REPLICA STATUS;
          SELECT DISTINCT 'Yes' AS Locked FROM performance_schema.metadata_locks
            WHERE object_type = 'COMMIT' AND lock_type = 'SHARED' AND lock_status = 'GRANTED';
          SET sql_mode = '', group_concat_max_len = 4096;
          SELECT IF(SUM(LENGTH(line) + 11) <= 3500, GROUP_CONCAT(line SEPARATOR '\nDatabase: '),
              CONCAT('exactly ', COUNT(*), ' databases with ', SUM(size), ' table(s), checksum ', SUM(CRC32(line)))) AS `Database`
            FROM (SELECT CONCAT(table_schema, ' with ', COUNT(*), ' table(s)') AS line, COUNT(*) AS size FROM information_schema.tables
                  WHERE table_schema NOT IN ${system_schemas} GROUP BY table_schema) AS listed HAVING COUNT(*) > 0;
    primary: fields.Writable == 'Yes'
    # While only the primary is down, Replica_IO_Running is Connecting.
    healthy: >-
      has(fields.Replica_SQL_Running) && fields.Replica_SQL_Running == 'Yes' && fields.Complete == 'Yes' && !has(fields.Locked)
      && fields.Replica_IO_Running != 'No' && !${has_replication_filter} && !${has_binlog_filter} && !${is_unfit}
    connected: has(fields.Replica_IO_Running) && fields.Replica_IO_Running == 'Yes'
    reason: >-
      fields.Complete != 'Yes' ? 'a clone has not finished; run the rejoin runbook'
      : !has(fields.Replica_SQL_Running) ? 'replication is not configured; run the rejoin runbook, or the start runbook for a restarted primary'
      : fields.Replica_SQL_Running != 'Yes'
      ? (fields.Last_SQL_Errno != '0' ? 'the SQL thread has failed: ' + fields.Last_SQL_Error : 'the SQL thread is stopped; run START REPLICA')
      : ${has_replication_filter} ? 'it has a replication filter; remove it and run the rejoin runbook'
      : ${has_binlog_filter} ? 'it has a binary log filter; remove binlog-do-db and binlog-ignore-db'
      : ${is_unfit} ? 'it needs log-bin, log-replica-updates and transaction_read_only = 0 to become the primary'
      : has(fields.Locked) ? 'a global read lock blocks all commits; wait for the backup, or end that session'
      : fields.Last_IO_Errno != '0' ? 'the I/O thread is not connected: ' + fields.Last_IO_Error
      : 'the I/O thread is not running; run START REPLICA'
    lag: "has(fields.Seconds_Behind_Source) && fields.Seconds_Behind_Source != 'NULL' ? int(fields.Seconds_Behind_Source) : null"
    position: int(fields.Position)
    # The replica must have each of the primary's objects, and never has the one that stands for the primary's filter.
    objects: >-
      lines.filter(line, line.startsWith('Database:'))
      + ['exactly the earlier GTIDs ' + fields.History + ' (errant or missing transactions; run the rejoin runbook)']
      + (fields.Writable == 'Yes' && ${has_binlog_filter}
      ? ['changes that a binary log filter on the primary omits (remove it and run the rejoin runbook)'] : [])
    max_lag: 10s
runbooks: { switchover: switchover.yaml, failover: failover.yaml, rejoin: rejoin.yaml, start: start.yaml }
blocks:
  # The password becomes part of statements that run after the role transfer or the clone.
  check_password:
    steps:
      - name: Check that the password is usable for replication
        exec.check:
          argv: [-N]
          stdin: |
            SET sql_mode = 'NO_BACKSLASH_ESCAPES';
            SELECT LENGTH(secret) <= 32 AND secret NOT RLIKE '[''\\]' FROM (SELECT "${db_password}" AS secret) AS given;
          expect: output == '1'
        refuse: Give Baton's MySQL user a password of at most 32 bytes, without quotes or backslashes
  # A promotion and a clone erase the replica's configuration, and an old primary has none. So the options are kept as a fact,
  # in the syntax of CHANGE REPLICATION SOURCE. A server without a configuration leaves the earlier ones.
  save_options:
    steps:
      - name: Save the replica's TLS and connection options
        exec.check:
          argv: [-N]
          stdin: |
            SET sql_mode = '';
            SELECT CONCAT(', SOURCE_SSL=', ssl_allowed = 'YES', ', SOURCE_SSL_VERIFY_SERVER_CERT=', ssl_verify_server_certificate = 'YES',
                ', SOURCE_SSL_CA=', QUOTE(ssl_ca_file), ', SOURCE_SSL_CAPATH=', QUOTE(ssl_ca_path),
                ', SOURCE_SSL_CERT=', QUOTE(ssl_certificate), ', SOURCE_SSL_KEY=', QUOTE(ssl_key),
                ', SOURCE_SSL_CRL=', QUOTE(ssl_crl_file), ', SOURCE_SSL_CRLPATH=', QUOTE(ssl_crl_path),
                ', SOURCE_SSL_CIPHER=', QUOTE(ssl_cipher), ', SOURCE_TLS_CIPHERSUITES=', QUOTE(tls_ciphersuites),
                IF(tls_version = '', '', CONCAT(', SOURCE_TLS_VERSION=', QUOTE(tls_version))),
                ', SOURCE_PUBLIC_KEY_PATH=', QUOTE(public_key_path), ', GET_SOURCE_PUBLIC_KEY=', get_public_key = 'YES',
                ', SOURCE_CONNECT_RETRY=', connection_retry_interval, ', SOURCE_RETRY_COUNT=', connection_retry_count,
                ', SOURCE_HEARTBEAT_PERIOD=', heartbeat_interval, ', SOURCE_DELAY=', desired_delay,
                ', SOURCE_COMPRESSION_ALGORITHMS=', QUOTE(compression_algorithm), ', SOURCE_ZSTD_COMPRESSION_LEVEL=', zstd_compression_level,
                ', PRIVILEGE_CHECKS_USER=', IFNULL(privilege_checks_user, 'NULL'), ', REQUIRE_ROW_FORMAT=', require_row_format = 'YES',
                ', REQUIRE_TABLE_PRIMARY_KEY_CHECK=', require_table_primary_key_check, ', GTID_ONLY=', gtid_only = '1')
              FROM performance_schema.replication_connection_configuration
              JOIN performance_schema.replication_applier_configuration USING (channel_name) WHERE channel_name = '' INTO @options;
            SET sql_mode = 'NO_BACKSLASH_ESCAPES';
            SELECT IFNULL(@options, "${has(facts.replica_options) ? facts.replica_options.output : ', SOURCE_SSL=1, SOURCE_CONNECT_RETRY=2, SOURCE_RETRY_COUNT=1000000'}");
        register: options
        keep: replica_options
  # MySQL has no loop outside stored programs, so one step writes the statements and another runs them. The result is the
  # script itself or, if that is too long, the name of the file for save_script.
  read_script:
    params: [title, query, result]
    steps:
      - name: "${title}"
        exec.check:
          argv: [-N]
          stdin: |
            SET group_concat_max_len = 1 << 30;
            SELECT IF(LENGTH(script) < 7500, script, DATE_FORMAT(UTC_TIMESTAMP(6), 'events-%Y%m%dT%H%i%s.%fZ.sql')) FROM (${query}) AS listed (script);
        register: "${result}"
  # "tee" appends, so this is not repeatable. It exits with 0 if it cannot create the file.
  save_script:
    params: [query, file, address]
    steps:
      - name: Save the long list of events to a file
        when: file.endsWith('.sql')
        exec.run:
          argv: "${client + file_options + ['-N', '--max-allowed-packet=1G', '-h', address]}"
          repeatable: false
          stdin: |
            SET group_concat_max_len = 1 << 30;
            tee ${vars.save_dir}/${host.name}-${file}
            ${query};
          expect: "!stderr.contains('OS errno')"
  disable_events:
    optional: { undo: null }
    steps:
      - { include: read_script, with: { title: List the enabled events, query: "${disabling_query}", result: disabling } }
      - { include: save_script, with: { query: "${disabling_query}", file: "${disabling.output}", address: "${host.address}" } }
      # With --force, an event that has ended since the list does not leave the scheduler off.
      - name: Disable the scheduled events
        exec.run:
          argv: "${client + file_options + ['--force']}"
          stdin: |
            SET sql_log_bin = 0;
            ${disabling.output.endsWith('.sql') ? 'source ' + vars.save_dir + '/' + host.name + '-' : ''}${disabling.output}
          expect: "!stderr.contains('ERROR')"
        undo: "${undo}"
  promote:
    steps:
      - role.transfer: {}
      - name: Promote the replica
        on: new.db
        exec.run: { argv: "${client}", stdin: STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0 }
      - hook: after_promote
  # If an option is repeated, the last value counts.
  replicate_from:
    params: [title, primary]
    optional: { extra_options: "" }
    steps:
      - name: "${title}"
        exec.run:
          argv: "${client}"
          stdin: |
            SET sql_mode = ''; STOP REPLICA; RESET REPLICA ALL;
            CHANGE REPLICATION SOURCE TO SOURCE_HOST='${primary.db.address}', SOURCE_PORT=${vars.port}, SOURCE_USER='baton',
              SOURCE_PASSWORD='${db_password}', SOURCE_AUTO_POSITION=1${options.output}${extra_options};
            START REPLICA;
