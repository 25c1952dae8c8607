runbook: switch-site
target:
  - expect: candidate.site != old.site
    because: "${candidate.name} is in ${candidate.site}, the same site as the primary"
    guard: same-site
steps:
  - role.transfer: {}
