group: bakery
depends_on: [mill]
primary: e
members: { e: { site: east, hosts: { gate: db1 } }, w: { site: west, hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
runbooks: { switchover: bake.yaml }
