# VMware Horizon DaaS before 9.0.0: appliance services, properties files, and Slony replication.
databases: [appliance]
services:
  appliance: [dtService, av-manager, diagnose]
questions:
  - name: properties
    on: [appliance]
    for: >-
      ['/usr/local/desktone/release/active/conf/fdb.properties', '/usr/local/desktone/release/active/edb.properties',
      '/usr/local/desktone/release/active/avdb.properties', '/usr/local/xmpms/diagnose/config/application.properties']
    # Without comments and empty lines.
    ask: { exec.check: { argv: [/bin/grep, -vE, "^[[:space:]]*([#!]|$)", "${item}"] } }
  - name: scripts that start slon
    on: [appliance]
    for: "has(host.vars.slon_scripts) ? host.vars.slon_scripts : {}"
    ask: { exec.check: { argv: [/bin/cat, "${item}"] } }
  - name: slon
    on: [appliance]
    ask: { process.running: { program: slon } }
    fine: [BTN-0514]
  - name: server
    for: postgres
    ask:
      sql.query:
        connection: "${item}"
        sql: >-
          SELECT name::text, setting::text FROM pg_settings
          WHERE name IN ('server_version', 'ssl', 'password_encryption', 'max_connections', 'archive_mode') ORDER BY 1
  - name: tables of Slony
    for: postgres
    ask:
      sql.query:
        connection: "${item}"
        sql: >-
          SELECT n.nspname::text AS schema_name, c.relname::text AS relation, a.attname::text AS attribute
          FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
          WHERE c.relname IN ('sl_log_1', 'sl_node', 'sl_set', 'sl_subscribe', 'sl_path') AND a.attnum > 0
          ORDER BY 1, 2, a.attnum
    good:
      - that: size(found.rows) > 0
        else: "the database has no Slony replication, so a failover is not possible"
  - name: columns of the appliances' table
    for: postgres
    ask:
      sql.query:
        connection: "${item}"
        sql: >-
          SELECT column_name::text AS attribute, data_type::text AS kind FROM information_schema.columns
          WHERE table_name = 'appliance' ORDER BY ordinal_position
