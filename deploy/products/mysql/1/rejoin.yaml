# Makes a member a replica again. An old primary whose transactions the primary has simply follows it. Any other member
# is replaced by a clone of the primary, after the transactions that only it has are saved.
runbook: rejoin
description: Make a member a replica again, by a clone unless it can follow the primary
inputs: { member: { type: member, required: true, description: the member to rejoin } }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
let:
  # The number of columns, and a checksum of their names.
  column_checksum: >-
    (SELECT CONCAT(COUNT(*), '/', IFNULL(SUM(CRC32(CONCAT_WS('.', table_schema, table_name, column_name))), 0))
    FROM information_schema.columns WHERE table_schema NOT IN ${system_schemas})
  read_gtids: { argv: [-Ne, SELECT @@global.gtid_executed], expect: "${fits_in_result}" }
  needs_clone: ${method.output != 'follow'}
  needs_binlog_copy: ${method.output == 'save and clone'}
  needs_dump: ${method.output == 'dump and clone'}
  login_option: --(loose.)?(ssl|tls|server.public|get.server|plugin|default.auth)
  filter_option: --(loose.)?(ignore.[tvd]|no.(data|create)|where|skip.(trig|gtid)|database|start|stop|offset|include|server.id|short|base64)
  # It must be the first argument. The alternative is any option without an effect.
  option_files: "${from_files.output.matches(login_option) ? '--protocol=TCP' : '--no-defaults'}"
blocks:
  # An option file that was written for another job can omit tables or rows, so it is ignored unless it configures the login.
  # The client masks passwords.
  read_option_files:
    params: [program]
    steps:
      - name: Check that the option files of ${program} omit no data, or can be ignored
        exec.check:
          argv: "${[vars.bin_dir + '/' + program, '--print-defaults']}"
          expect: "!(output.matches('${login_option}') && output.matches('${filter_option}'))"
        register: from_files
prechecks:
  - name: Check that the primary is up and has the clone plugin
    on: old.db
    exec.check: { argv: [-Ne, "SELECT ${has_unfinished_clone}"], expect: output == '0' }
    refuse: Start MySQL on ${old.name} with plugin-load-add=mysql_clone.so. Its own data must be complete
  - { include: check_password, on: input.member.db }
steps:
  - { include: save_options, on: input.member.db }
  - name: Make the member read-only and stop its replication
    on: input.member.db
    exec.run: { argv: "${client}", stdin: STOP REPLICA; SET GLOBAL super_read_only = 1 }
  - { include: disable_events, on: input.member.db }
  - { name: Read the primary's GTIDs, on: old.db, exec.check: "${read_gtids}", register: executed }
  - name: Read the primary's purged GTIDs
    on: old.db
    exec.check: { argv: [-Ne, SELECT @@global.gtid_purged], expect: "${fits_in_result}" }
    register: purged
  - { name: Read the primary's columns, on: old.db, exec.check: { argv: [-Ne, "SELECT ${column_checksum}"] }, register: columns }
  # A member that is configured as a replica is always cloned: a filter or an unlogged write leaves no trace in its GTIDs.
  - name: Choose whether the member follows or is cloned
    on: input.member.db
    exec.check:
      argv: [-N]
      stdin: |
        SET @primary = '${executed.output}', @own = @@global.gtid_executed;
        SELECT CASE
          WHEN @own = '' OR NOT GTID_SUBSET(@@global.gtid_purged, @primary) THEN 'dump and clone'
          WHEN NOT GTID_SUBSET(@own, @primary) THEN 'save and clone'
          WHEN ${has_unfinished_clone} OR EXISTS (SELECT 1 FROM performance_schema.replication_connection_configuration)
            OR NOT GTID_SUBSET('${purged.output}', @own) OR ${column_checksum} != '${columns.output}' THEN 'clone'
          ELSE 'follow' END;
    register: method
  # Each run writes a new file, so that a second run does not replace the only copy.
  - name: Choose a file name
    on: input.member.db
    exec.check: { argv: [-Ne, "SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y%m%dT%H%i%s.%fZ')"] }
    register: time
  - { include: read_option_files, on: input.member.db, when: needs_binlog_copy, with: { program: mysqlbinlog } }
  # The empty name means the oldest binary log.
  - name: Save the errant transactions
    on: input.member.db
    when: needs_binlog_copy
    timeout: 4h
    exec.run:
      argv: ["${vars.bin_dir}/mysqlbinlog", "${option_files}", --read-from-remote-server, -h, "${host.address}", "--port=${vars.port}", -u, baton, --verbose,
        --to-last-log, "--exclude-gtids=${executed.output}", "--result-file=${vars.save_dir}/errant-${time.output}.sql", ""]
  - { include: read_option_files, on: input.member.db, when: needs_dump, with: { program: mysqldump } }
  - name: Save the data that the binary logs lack
    on: input.member.db
    when: needs_dump
    timeout: 4h
    exec.run:
      argv: ["${vars.bin_dir}/mysqldump", "${option_files}", -h, "${host.address}", "--port=${vars.port}", -u, baton, --all-databases, --routines, --events,
        --single-transaction, --max-allowed-packet=1G, --set-gtid-purged=OFF, "--result-file=${vars.save_dir}/dump-${time.output}.sql"]
  # The server then exits. Error 3707 means that the clone is complete, but that no supervisor restarts the server.
  - name: Replace the member's data with a clone of the primary
    on: input.member.db
    when: needs_clone
    timeout: 4h
    overwrites_data: true
    saved_to: ${vars.save_dir}
    exec.run:
      argv: "${client}"
      stdin: |
        SET GLOBAL clone_valid_donor_list = '${old.db.address}:${vars.port}', GLOBAL super_read_only = 0;
        CLONE INSTANCE FROM baton@'${old.db.address}':${vars.port} IDENTIFIED BY '${db_password}'
          ${options.output.contains('SOURCE_SSL=1') ? 'REQUIRE SSL' : ''};
      expect: exit_code == 0 || stderr.contains('ERROR 3707')
    undo: { exec.run: { argv: "${client}", stdin: "${make_read_only.stdin}", expect: "exit_code == 0 || ${is_server_down}" } }
  - name: Wait until MySQL has been restarted on the clone
    on: input.member.db
    when: needs_clone
    timeout: 1h
    wait.until:
      argv: [-Ne, "SELECT state FROM performance_schema.clone_progress WHERE stage = 'RECOVERY'"]
      every: 1s
      expect: output == 'Completed'
  - { include: disable_events, on: input.member.db, when: needs_clone }
  - { include: replicate_from, on: input.member.db, with: { title: Start replication, primary: "${old}", extra_options: ", SOURCE_DELAY=0" } }
  - { name: Read the primary's GTIDs again, on: old.db, exec.check: "${read_gtids}", register: target }
  - name: Wait until the member has caught up or failed
    on: input.member.db
    timeout: 1h
    wait.until:
      argv: [--vertical]
      stdin: SHOW REPLICA STATUS; SELECT GTID_SUBSET('${target.output}', @@global.gtid_executed) AS Applied;
      expect: >-
        ${is_replicating} && output.endsWith('Applied: 1') || output.matches('_Errno: [1-9]')
  - name: Verify that the member is replicating
    on: input.member.db
    exec.check: { argv: "${show_replica_status}", expect: "${is_replicating}" }
  - include: replicate_from
    on: input.member.db
    when: options.output.matches('SOURCE_DELAY=[1-9]')
    with: { title: Restore the replication delay, primary: "${old}" }
  - role.rejoined: { member: "${input.member}" }
  - automatic.rearm: {}
