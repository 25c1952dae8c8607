# Makes a member a replica again. An intact member that has missed a move simply follows the primary. Any other member
# is replaced by a clone of the primary, after its data is saved.
runbook: rejoin
description: Make a member a replica again, by a clone unless it can follow the primary
inputs:
  member: { type: member, required: true, description: the member to rejoin }
  dump: { type: boolean, default: true, description: dump the member's data before a clone replaces it }
require:
  - { expect: input.member.name != group.primary, because: "${input.member.name} is the primary and cannot follow itself" }
let:
  needs_clone: ${chosen.method != 'follow'}
  needs_binlog_copy: ${chosen.method == 'save_and_clone'}
  # A write with sql_log_bin = 0 leaves no trace in the GTIDs, so any member may have one.
  needs_dump: ${input.dump && chosen.method != 'follow'}
  login_option: --(loose.)?(ssl|tls|server.public|get.server|plugin|default.auth)
  filter_option: --(loose.)?(ignore.[tvd]|no.(data|create)|where|skip.(trig|gtid)|database|start|stop|offset|include|server.id|short|base64)
  # It must be the first argument. The alternative is any option without an effect.
  option_files: "${from_files.output.matches(login_option) ? '--protocol=TCP' : '--no-defaults'}"
defaults:
  exec.run: { environment: "${password_environment}", repeatable: true }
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
  - name: Check that the primary is up and has all its data
    on: old.db
    mysql.state: { expect: "!has_unfinished_clone" }
    refuse: Start MySQL on ${old.name}. Its own data must be complete
steps:
  - { include: choose_rejoin, on: input.member.db }
  # Each run writes a new file, so that a second run does not replace the only copy.
  - name: Choose a file name
    on: input.member.db
    exec.check:
      argv: ["${client_program}", -h, "${host.address}", "--port=${vars.port}", -u, baton, -Ne, "SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y%m%dT%H%i%s.%fZ')"]
      environment: "${password_environment}"
    register: time
  - { include: read_option_files, on: input.member.db, when: needs_binlog_copy, with: { program: mysqlbinlog } }
  # The empty name means the oldest binary log.
  - name: Save the errant transactions
    on: input.member.db
    when: needs_binlog_copy
    timeout: 4h
    exec.run:
      argv: ["${vars.bin_dir}/mysqlbinlog", "${option_files}", --read-from-remote-server, -h, "${host.address}", "--port=${vars.port}", -u, baton, --verbose,
        --to-last-log, "--exclude-gtids=${chosen.executed}", "--result-file=${vars.save_dir}/errant-${time.output}.sql", ""]
  - { include: read_option_files, on: input.member.db, when: needs_dump, with: { program: mysqldump } }
  - name: Save the data that the binary logs lack
    on: input.member.db
    when: needs_dump
    timeout: 4h
    exec.run:
      argv: ["${vars.bin_dir}/mysqldump", "${option_files}", -h, "${host.address}", "--port=${vars.port}", -u, baton, --all-databases, --routines, --events,
        --single-transaction, --max-allowed-packet=1G, --set-gtid-purged=OFF, "--result-file=${vars.save_dir}/dump-${time.output}.sql"]
  - { include: disconnect_member, when: needs_clone }
  - name: Replace the member's data with a clone of the primary
    on: input.member.db
    when: needs_clone
    overwrites_data: true
    saved_to: "${input.dump ? vars.save_dir : ''}"
    mysql.clone: { source: "${old.db.address}", options: "${options}" }
  - { name: Disable the cloned events, when: needs_clone, on: input.member.db, mysql.disable_events: {} }
  - { include: catch_up, on: input.member.db }
  - include: finish_rejoin
