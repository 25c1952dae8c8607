# Stored as the release expanded it. Its hosts have no agents.
group: pantry
use: postgresql@3
primary: a
members: { a: { hosts: { database: pantry1 } }, b: { hosts: { database: pantry2 } } }
hosts: { pantry1: { address: 127.55.1.41 }, pantry2: { address: 127.55.1.42 } }
vars: { version: 15 }
replication: { synchronous: { count: 1 } }
