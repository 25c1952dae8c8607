# Its scheduled run was missed, because the plan had changed. Its runbook "inspect" is not ready.
group: stall
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
vars: { sign: open }
runbooks: { paint: paint.yaml, inspect: inspect.yaml }
