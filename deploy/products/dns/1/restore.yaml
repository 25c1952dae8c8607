runbook: restore-dns
description: Point the DNS name at the primary
inputs:
  replace: { type: string, default: "", description: a value outside the group that may be replaced }
steps:
  - name: Point the DNS name at the primary
    on: old.database
    timeout: 10s
    dns.record: { expected_values: "${member_values + (input.replace == '' ? [] : [input.replace])}" }
