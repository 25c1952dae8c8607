# A failover superseded its switchover. The failover was aborted after the role transfer, so one step is owed.
group: ferry
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
runbooks: { switchover: grind.yaml, failover: rescue.yaml }
