# Its switchover was aborted after the role transfer, and a retry has performed the owed steps. Member a was then drained.
group: barge
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
runbooks: { switchover: hoist.yaml, drain: moor.yaml }
