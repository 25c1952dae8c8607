# Stored as the release expanded it. Its hosts have no agents.
group: cellar
use: mariadb@1
primary: a
members: { a: { hosts: { db: cellar1 } }, b: { hosts: { db: cellar2 } } }
hosts: { cellar1: { address: 127.55.1.51 }, cellar2: { address: 127.55.1.52 } }
vars: { dump: /var/lib/mariadb-copy/rejoin.sql }
