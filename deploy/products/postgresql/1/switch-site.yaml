# Like switchover, but to another site. The standbys of both sites follow the new primary.
runbook: switch-site
description: Switch over to a standby at another site without data loss
on_failure: rollback
target:
  - expect: candidate.site != old.site
    because: "${candidate.name} is in ${candidate.site}, the same site as the primary"
    guard: same-site
prechecks:
  - include: check_target
steps:
  - include: switch_over
  - include: restore_synchronous_after_move
  - include: archive_wal
