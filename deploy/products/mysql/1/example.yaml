group: shopdb
use: mysql@1
primary: db1
members:
  db1: { hosts: { db: h1 } }
  db2: { hosts: { db: h2 } }
hosts:
  h1: { address: 10.0.0.11 }
  h2: { address: 10.0.0.12 }
vars: { save_dir: /var/lib/mysql-saved }
