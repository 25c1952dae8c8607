# The agents log in as "baton", with the secret "mysql".
product: mysql
version: 1
extends: mysql-family.yaml
description: MySQL 8.4 or 9 with GTID replication, asynchronous or semi-synchronous
settings:
  save_dir: { required: true, description: "the directory in which a rejoin saves the member's errant transactions, or else a dump of its data" }
  port: { type: integer, default: 3306, description: the port of all servers }
  bin_dir: { default: /usr/bin, description: "the directory that contains mysql, mysqlbinlog and mysqldump" }
  disposable_tables: { since: 16, type: list, default: [], description: "the MEMORY tables whose rows a switchover may lose, as DATABASE.TABLE; a final * matches any text" }
let:
  db_password: ${secret('mysql')}
  password_environment: { MYSQL_PWD: "${db_password}" }
  client_program: ${vars.bin_dir}/mysql
  server: { flavor: mysql, client: "${client_program}", host: "${host.address}", port: "${vars.port}", user: baton, password: "${db_password}" }
  server_name: MySQL
  reset_replica: STOP REPLICA FOR CHANNEL ''; RESET REPLICA ALL FOR CHANNEL ''
