# Makes a member a replica again. Its databases are saved to a file, and then replaced by the primary's.
runbook: rejoin
inputs: { member: { type: member, required: true, description: the member to rejoin } }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
let:
  # The number of columns, and a checksum of their names.
  column_checksum_query: |-
    SELECT COUNT(*), SUM(CRC32(CONCAT_WS('.', table_schema, table_name, column_name))) FROM information_schema.columns
      WHERE table_schema NOT IN ${system_schemas};
prechecks:
  - { include: check_password, on: input.member.db }
steps:
  # An argv that begins with an absolute path takes none of the defaults.
  - name: Dump the primary
    on: input.member.db
    timeout: 4h
    exec.run:
      argv: [/usr/bin/mariadb-dump, -h, "${old.db.address}", "--port=${vars.port}", -u, baton, --all-databases, --ignore-database=mysql, --ignore-database=sys,
        --routines, --events, --single-transaction, --max-allowed-packet=1G, --master-data=1, --gtid, "--result-file=${vars.dump}"]
      environment: "${password_environment}"
      repeatable: true
  - { include: save_options, on: input.member.db }
  - { name: Make the member read-only, on: input.member.db, exec.run: "${make_read_only}" }
  # Each run writes a new file. A second run would otherwise replace the only copy with what the first one has restored.
  - name: Choose a file name
    on: input.member.db
    exec.check: { argv: [-Ne, "SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y%m%dT%H%i%s.%fZ')"] }
    register: time
  - name: Save the member's own data
    on: input.member.db
    timeout: 4h
    exec.run:
      argv: [/usr/bin/mariadb-dump, -h, "${host.address}", "--port=${vars.port}", -u, baton, --all-databases, --ignore-database=mysql, --ignore-database=sys,
        --routines, --events, --single-transaction, --max-allowed-packet=1G, "--result-file=${vars.dump}.saved-${time.output}"]
      environment: "${password_environment}"
      repeatable: true
  - { name: Read whether the member's event scheduler is on, on: input.member.db, exec.check: "${read_scheduler}", register: own_scheduler }
  - { name: Read whether the primary's event scheduler is on, on: old.db, exec.check: "${read_scheduler}", register: scheduler }
  # The dump creates the events enabled, so the scheduler is off meanwhile. It stays off if the restore fails, so the primary's
  # state also turns it on.
  # Without --abort-source-on-error the client continues after an error in the dump, and exits with 0.
  # The primary may have tables that only innodb_strict_mode = 0 accepts.
  - name: Replace the member's data with the primary's dump
    on: input.member.db
    timeout: 4h
    overwrites_data: true
    saved_to: ${vars.dump}.saved-TIME
    exec.run:
      argv: [--abort-source-on-error, --max-allowed-packet=1G]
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
        ${disable_events}
        EXECUTE IMMEDIATE IF(@@event_scheduler = 'OFF' AND 'ON' IN ('${own_scheduler.output}', '${scheduler.output}'),
          'SET GLOBAL event_scheduler = ON', 'DO 0');
  - { include: replicate_from, on: input.member.db, with: { title: Start replication, primary: "${old}", extra_options: ", MASTER_DELAY=0" } }
  - name: Wait until the member has caught up
    on: input.member.db
    timeout: 1h
    wait.until: { argv: [-e, 'SHOW SLAVE STATUS\G'], expect: "output.contains('Slave_IO_Running: Yes') && output.matches('Seconds_Behind_Master: [0-9][^0-9]')" }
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
  - include: replicate_from
    on: input.member.db
    when: options.output.matches('MASTER_DELAY=[1-9]')
    with: { title: Restore the replication delay, primary: "${old}" }
  - role.rejoined: { member: "${input.member}" }
  - automatic.rearm: {}
