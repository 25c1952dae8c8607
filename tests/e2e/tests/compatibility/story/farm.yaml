# A site drill has moved it there and back. The next site move is due in 2100.
group: farm
primary: a
members: { a: { site: hill, hosts: { gate: db1 } }, b: { site: vale, hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
runbooks: { switchover: move.yaml }
