# Makes a member a replica again. Unless it has only missed a move, its databases are saved to a file, and then replaced by the primary's.
runbook: rejoin
inputs: { member: { type: member, required: true, description: the member to rejoin } }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
let:
  # With sql_mode=ORACLE, the server has another syntax. A dump sets the mode of each routine, trigger and event itself.
  client:
    argv: [/usr/bin/mariadb, -h, "${host.address}", "--port=${vars.port}", -u, baton, --default-character-set=utf8mb4, "--init-command=SET sql_mode = ''"]
    environment: "${password_environment}"
  system_schemas: "('information_schema', 'mysql', 'performance_schema', 'sys')"
  # The number of columns, and a checksum of their names.
  column_checksum_query: |-
    SELECT COUNT(*), SUM(CRC32(CONCAT_WS('.', table_schema, table_name, column_name))) FROM information_schema.columns
      WHERE table_schema NOT IN ${system_schemas};
  # The client of MariaDB 10.10 lacks this option, and ignores it with the prefix "loose".
  history_option: "--loose-dump-history=${tables != null && tables.output.contains('history') ? 1 : 0}"
  ignores_option_files: ${login != null && login.exit_code == 0}
  # It must be the first argument. The alternative is any option without an effect.
  option_files: "${ignores_option_files ? '--no-defaults' : '--quick'}"
  # A view that has lost a column, table or function has no columns itself. It can be neither dumped nor created.
  invalid_views: |-
    information_schema.tables WHERE table_type = 'VIEW' AND table_schema NOT IN ${system_schemas}
      AND (BINARY table_schema, BINARY table_name) NOT IN
        (SELECT BINARY table_schema, BINARY table_name FROM information_schema.columns WHERE table_schema NOT IN ${system_schemas})
  has_invalid_views: ${ignored != null && ignored.output != ''}
  # An argv has a fixed length, so the options that omit those views are read from standard input.
  dump_option_files: "${!has_invalid_views ? option_files : ignores_option_files ? '--defaults-file=/dev/stdin' : '--defaults-extra-file=/dev/stdin'}"
  # The tests with "matches" also tell "baton policy" which input to allow. The client reads the rest of a line after 4094 bytes
  # as another option. Two escaped names have at most 259 characters.
  dump_options: |
    [mysqldump]
    ${ignored != null && ignored.output.matches('^(ignore-table=.{1,300}(\nignore-table=.{1,300})*\n?)?$') ? ignored.output : ''}
defaults:
  exec.*: "${client}"
  exec.run: { repeatable: true }
  wait.until: "${client}"
blocks:
  # An argv that begins with an absolute path takes none of the defaults.
  dump:
    params: [title, address, file, master_data]
    steps:
      # A snapshot covers only transactional tables. --dump-history fails on a table that is versioned by transaction ID.
      - name: Choose the options of the dump
        exec.check:
          argv: [-h, "${address}", -N]
          stdin: |
            SELECT 'lock' FROM information_schema.tables JOIN information_schema.engines USING (engine)
              WHERE table_schema NOT IN ${system_schemas} AND table_type != 'TEMPORARY' AND transactions = 'NO' LIMIT 1;
            SELECT 'history' FROM information_schema.system_variables WHERE variable_name = 'system_versioning_insert_history'
              AND NOT EXISTS (SELECT 1 FROM information_schema.columns WHERE generation_expression = 'ROW START' AND data_type = 'bigint');
        register: tables
      - name: Find the invalid views, which the dump omits
        exec.check:
          argv: [-h, "${address}", -N, --raw, --table=0, --vertical=0, --safe-updates=0]
          stdin: |
            SELECT CONCAT('ignore-table="', REPLACE(REPLACE(CONCAT(table_schema, '.', table_name), CHAR(92), CHAR(92, 92)), '"', CHAR(92, 34)), '"')
              FROM ${invalid_views};
        register: ignored
      # It reports each of them as an error, and then writes its definition.
      - name: Save the definitions of the invalid views
        when: has_invalid_views
        timeout: 4h
        exec.run:
          argv: [/usr/bin/mariadb-dump, "${option_files}", -h, "${address}", "--port=${vars.port}", -u, baton, --all-databases, --ignore-database=mysql, --ignore-database=sys,
            --no-data, --force, --single-transaction, "--result-file=${file}.schema"]
          environment: "${password_environment}"
          exit_codes: [0, 2]
          repeatable: true
      - name: "${title}"
        when: tables != null && !tables.output.contains('lock')
        timeout: 4h
        exec.run:
          argv: [/usr/bin/mariadb-dump, "${dump_option_files}", -h, "${address}", "--port=${vars.port}", -u, baton, --all-databases, --ignore-database=mysql, --ignore-database=sys,
            --routines, --events, "${history_option}", --single-transaction, --max-allowed-packet=1G, "--master-data=${master_data}", --gtid, "--result-file=${file}"]
          stdin: "${dump_options}"
          environment: "${password_environment}"
          repeatable: true
      - name: "${title}, blocking its writes because of non-transactional tables"
        when: tables != null && tables.output.contains('lock')
        timeout: 4h
        exec.run:
          argv: [/usr/bin/mariadb-dump, "${dump_option_files}", -h, "${address}", "--port=${vars.port}", -u, baton, --all-databases, --ignore-database=mysql, --ignore-database=sys,
            --routines, --events, "${history_option}", --lock-all-tables, --max-allowed-packet=1G, "--master-data=${master_data}", --gtid, "--result-file=${file}"]
          stdin: "${dump_options}"
          environment: "${password_environment}"
          repeatable: true
  copy_primary:
    steps:
      # An option file that was written for another job can omit tables or rows, so the dumps ignore it if they safely can.
      # --print-defaults would show passwords. From MariaDB 11.4, the client verifies the server by default.
      - name: Check that no option file configures certificates, or else the dumps obey all of its options
        on_failure: continue
        exec.check:
          argv: [/usr/bin/mariadb-dump, --help]
          environment: "${password_environment}"
          expect: >-
            !output.matches('\nssl-(ca|capath|cert) +[^ (]')
            && !(output.contains('Distrib 10.') && output.matches('\nssl-verify-server-cert +TRUE'))
        register: no_certificates
      - name: Find out whether the login works without the option files
        when: no_certificates != null
        exec.check:
          argv: [/usr/bin/mariadb, --no-defaults, -h, "${old.db.address}", "--port=${vars.port}", -u, baton, -e, DO 0]
          environment: "${password_environment}"
          expect: exit_code >= 0
        register: login
      # Directly before the data, because replication applies the changes after that dump began.
      - name: Dump the primary's accounts
        exec.run:
          argv: [/usr/bin/mariadb-dump, "${option_files}", -h, "${old.db.address}", "--port=${vars.port}", -u, baton, "--result-file=${vars.dump}.accounts",
            mysql, global_priv, db, tables_priv, columns_priv, procs_priv, proxies_priv, roles_mapping]
          environment: "${password_environment}"
          repeatable: true
      # Only 8 KiB of the output are registered.
      - name: Prepare placeholders for the primary's invalid views, which fails if there are more than about 80
        exec.check:
          argv: [-h, "${old.db.address}", -N, --raw, --table=0, --vertical=0, --safe-updates=0]
          stdin: |
            SELECT CONCAT('CREATE OR REPLACE VIEW `', REPLACE(table_schema, '`', '``'), '`.`', REPLACE(table_name, '`', '``'), '` AS SELECT * FROM t;')
              FROM ${invalid_views};
          expect: size(output) < 8000
        register: placeholders
      - include: dump
        with: { title: Dump the primary, address: "${old.db.address}", file: "${vars.dump}", master_data: 1 }
      - include: dump
        with: { title: Save the member's own data, address: "${host.address}", file: "${vars.dump}.saved-${time.output}", master_data: 0 }
      - { name: Read whether the member's event scheduler is on, mysql.state: {}, register: member_state }
      - include: disconnect_member
      # The dump creates the events enabled, so the scheduler is off meanwhile. It stays off if the restore fails, so the primary's
      # state also turns it on.
      # Without --abort-source-on-error the client continues after an error in the dump, and exits with 0.
      # The primary may have tables that only innodb_strict_mode = 0 accepts.
      - name: Replace the member's data with the primary's dump
        timeout: 4h
        overwrites_data: true
        saved_to: ${vars.dump}.saved-TIME
        exec.run:
          argv: [--safe-updates=0, --abort-source-on-error, --max-allowed-packet=1G]
          stdin: |
            EXECUTE IMMEDIATE IF(@@event_scheduler = 'ON', 'SET GLOBAL event_scheduler = OFF', 'DO 0');
            STOP SLAVE; RESET SLAVE ALL; RESET MASTER;
            SET sql_log_bin = 0, innodb_strict_mode = 0, foreign_key_checks = 0;
            DELIMITER //
            FOR db IN (SELECT schema_name AS name FROM information_schema.schemata
                       WHERE schema_name NOT IN ${system_schemas} AND schema_name NOT LIKE '#mysql50#%')
            DO EXECUTE IMMEDIATE CONCAT('DROP DATABASE `', REPLACE(db.name, '`', '``'), '`'); END FOR//
            DELIMITER ;
            SOURCE ${vars.dump}
      # Without them, replication would stop when the primary drops or alters such a view. They are invalid too.
      - name: Create the placeholders for the invalid views
        when: placeholders != null && placeholders.output != ''
        exec.run:
          argv: [--safe-updates=0, --binary-mode]
          stdin: |
            SET sql_log_bin = 0;
            CREATE OR REPLACE DATABASE baton_invalid_view;
            USE baton_invalid_view;
            CREATE TABLE t (placeholder INT);
            ${placeholders.output.matches('^(CREATE OR REPLACE VIEW (`[^`]*`)+[.](`[^`]*`)+ AS SELECT [*] FROM t;\n?)*$') ? placeholders.output : ''}
            DROP DATABASE baton_invalid_view;
      - { name: Disable the restored events, mysql.disable_events: {} }
      - name: Turn the event scheduler on again
        when: "[member_state, primary_state].exists(state, state != null && state.events.is_scheduler_on)"
        exec.run: { stdin: "EXECUTE IMMEDIATE IF(@@event_scheduler = 'OFF', 'SET GLOBAL event_scheduler = ON', 'DO 0')" }
      # The member keeps root, Baton's user, its loopback accounts, and accounts that the primary lacks. An anonymous account could
      # take precedence over these. Root still needs the roles that it administers. The grant tables' columns depend on the version.
      # global_priv comes last, so that a retry does not take a partly copied account for the member's own.
      - name: Copy the primary's accounts
        exec.run:
          argv: [--safe-updates=0, --abort-source-on-error]
          stdin: |
            SET sql_log_bin = 0, sql_safe_updates = 0;
            CREATE OR REPLACE DATABASE baton_accounts;
            USE baton_accounts;
            SOURCE ${vars.dump}.accounts
            CREATE TEMPORARY TABLE copied SELECT user, host FROM global_priv WHERE user NOT IN ('', 'root', 'baton')
              AND (user, host) NOT IN (SELECT user, host FROM mysql.global_priv WHERE host IN ('localhost', '127.0.0.1', '::1'));
            DELIMITER //
            FOR t IN (SELECT table_name AS name, GROUP_CONCAT('`', column_name, '`') AS shared FROM information_schema.columns
                      WHERE table_schema = 'baton_accounts' AND (table_name, column_name) IN
                        (SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = 'mysql')
                      GROUP BY table_name ORDER BY table_name = 'global_priv') DO
              EXECUTE IMMEDIATE CONCAT('DELETE FROM mysql.', t.name, ' WHERE (user, host) IN (SELECT * FROM copied)');
              EXECUTE IMMEDIATE CONCAT('INSERT INTO mysql.', t.name, ' (', t.shared, ') SELECT ', t.shared, ' FROM ', t.name, ' JOIN copied USING (user, host)');
            END FOR//
            DELIMITER ;
            INSERT IGNORE INTO mysql.roles_mapping SELECT roles_mapping.* FROM roles_mapping JOIN mysql.global_priv USING (user, host);
            DROP DATABASE baton_accounts;
            FLUSH PRIVILEGES;
steps:
  - { include: choose_rejoin, on: input.member.db }
  # Each run writes a new file. A second run would otherwise replace the only copy with what the first one has restored.
  - name: Choose a file name
    on: input.member.db
    exec.check: { argv: [-Ne, "SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y%m%dT%H%i%s.%fZ')"] }
    register: time
  - { include: copy_primary, on: input.member.db, when: chosen.method != 'follow' }
  - { include: catch_up, on: input.member.db }
  # The same query on the member and then on the primary.
  - name: Verify that the member has the primary's tables
    on: input.member.db
    timeout: 1m
    wait.until:
      argv: [-N]
      every: 2s
      stdin: |
        ${column_checksum_query}
        CONNECT information_schema ${old.db.address};
        ${column_checksum_query}
      expect: size(lines) == 2 && lines[0] == lines[1]
  - include: finish_rejoin
