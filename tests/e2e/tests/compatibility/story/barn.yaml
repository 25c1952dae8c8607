# One run skipped the host "loft", whose agent was down. Its switchover failed and was rolled back automatically.
group: barn
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
roles: { store: [app1, loft] }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 }, app1: { address: 127.55.1.3 }, loft: { address: 127.55.1.4 } }
runbooks: { switchover: jam.yaml, label: label.yaml }
