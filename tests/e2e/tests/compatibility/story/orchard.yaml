# A failed step of its site drill was skipped, so no failback is scheduled.
group: orchard
primary: a
members: { a: { site: north, hosts: { gate: db1 } }, b: { site: south, hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
runbooks: { switchover: hoist.yaml }
