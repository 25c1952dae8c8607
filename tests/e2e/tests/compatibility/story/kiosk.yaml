# One scheduled run has finished, and the next is due in 2100. A drill was postponed.
group: kiosk
primary: a
members: { a: { hosts: { gate: db1 } }, b: { hosts: { gate: db2 } } }
hosts: { db1: { address: 127.55.1.1 }, db2: { address: 127.55.1.2 } }
windows:
  always: { from: "00:00", to: "00:00", time_zone: UTC }
drills: { every: 3660d, window: always }
runbooks: { switchover: move.yaml }
