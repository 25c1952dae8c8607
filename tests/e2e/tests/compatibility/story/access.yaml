access:
  operator: { role: admin }
  second: { role: approver }
  second-laptop: { role: approver, same_as: second }
  shift: { role: operator, groups: ["kio*", stall], runbooks: [switchover], person: false }
  archivist: { role: admin, groups: [archive], hosts: ["archive*"] }
others: viewer
