# A run of it was aborted while a host was at work: that host keeps a raised fence.
group: yard
primary: m
members: { m: { hosts: { gate: db1 } }, n: { hosts: { gate: db2 } } }
roles: { app: app1 }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 }, app1: { address: 127.55.1.3 } }
runbooks: { dig: dig.yaml }
