# The agents log in as "baton", with the secret "mariadb".
product: mariadb
version: 1
extends: mysql-family.yaml
description: MariaDB 10.10 or later with GTID replication, asynchronous or semi-synchronous
settings:
  dump: { required: true, description: "the file for the primary's dump in a rejoin; the member's own data is saved next to it, so leave room for two dumps" }
  port: { since: 10, type: integer, default: 3306, description: the port of all servers }
  disposable_tables: { since: 21, type: list, default: [], description: "the MEMORY tables whose rows a switchover may lose, as DATABASE.TABLE; a final * matches any text" }
let:
  db_password: ${secret('mariadb')}
  password_environment: { MYSQL_PWD: "${db_password}" }
  client_program: /usr/bin/mariadb
  server: { flavor: mariadb, client: "${client_program}", host: "${host.address}", port: "${vars.port}", user: baton, password: "${db_password}" }
  server_name: MariaDB
  reset_replica: STOP SLAVE; RESET SLAVE ALL
