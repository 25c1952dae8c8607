# Stored as the release expanded it. Its hosts have no agents.
group: larder
use: mysql@1
primary: a
members: { a: { hosts: { db: larder1 } }, b: { hosts: { db: larder2 } } }
hosts: { larder1: { address: 127.55.1.61 }, larder2: { address: 127.55.1.62 } }
vars: { save_dir: /var/lib/mysql-saved }
