# Version 3 with a lease.
product: postgresql
version: 2
extends: version-3.yaml
note: null
refuses: null
changelog: { 3: null }
replication: { fencing: null }
# A shorter lease expires when an election on a saturated host needs several rounds.
lease: { lasts: 5s, stop_within: 2s }
cases:
  - { when: vars.timing != 'standard', replication: { fencing: quorum } }
  - { when: vars.timing == 'distant', lease: { lasts: 10s } }
