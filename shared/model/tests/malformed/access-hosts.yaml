access:
  team: { role: admin, hosts: ["test-*"] }
  lab: { role: admin, groups: [lab], hosts: ["lab?"] }
