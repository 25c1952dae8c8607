# Checks that the alerts in deploy/monitoring fire exactly when they should. "tests/long monitoring" runs this with
# promtool.
rule_files: [../../../deploy/monitoring/baton-rules.yaml]
evaluation_interval: 15s
tests:
  # The group is down for 75 seconds. Meanwhile the leader changes, and the old leader's series goes stale.
  - interval: 15s
    input_series:
      - { series: 'baton_group_serving{group="shop",instance="c1"}', values: "1 1 0 0 stale" }
      - { series: 'baton_group_serving{group="shop",instance="c2"}', values: "_ _ _ _ 0 0 0 1 1" }
      - { series: 'baton_coordinator_leading{instance="c1"}', values: "1 1 1 1 0 0 0 0 0" }
      - { series: 'baton_coordinator_leading{instance="c2"}', values: "0 0 0 0 1 1 1 1 1" }
    alert_rule_test:
      - { eval_time: 45s, alertname: BatonNobodyServes, exp_alerts: [] }
      - eval_time: 1m
        alertname: BatonNobodyServes
        exp_alerts:
          - exp_labels: { severity: critical, group: shop }
            exp_annotations: { summary: No member of shop is serving }
      - { eval_time: 105s, alertname: BatonNobodyServes, exp_alerts: [] }
      - { eval_time: 2m, alertname: BatonNoLeader, exp_alerts: [] }
  # A problem with a dedicated alert fires only that alert. There is also no leader.
  - interval: 15s
    input_series:
      - { series: 'baton_matters{group="shop",grade="critical"}', values: "1+0x8" }
      - { series: 'baton_matters{group="till",grade="critical"}', values: "1+0x8" }
      - { series: 'baton_group_dual_active{group="shop"}', values: "1+0x8" }
      - { series: 'baton_group_dual_active{group="till"}', values: "0+0x8" }
    alert_rule_test:
      - eval_time: 1m
        alertname: BatonTwoActive
        exp_alerts:
          - exp_labels: { severity: critical, group: shop }
            exp_annotations: { summary: "Split brain: two members of shop are active" }
      - eval_time: 1m
        alertname: BatonCritical
        exp_alerts:
          - exp_labels: { severity: critical, group: till }
            exp_annotations: { summary: "till has a critical alert: run baton status" }
      - eval_time: 1m
        alertname: BatonNoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "The coordinators have no leader: no failover or switchover is possible" }
  # As in baton status, a prompt before any change is not critical. A run halted midway is, and so are expiring
  # coordinator certificates.
  - interval: 15s
    input_series:
      - { series: 'baton_run_waiting{group="shop"}', values: "1+0x8" }
      - { series: 'baton_matters{group="shop",grade="critical"}', values: "0+0x8" }
      - { series: 'baton_run_waiting{group="till"}', values: "1+0x8" }
      - { series: 'baton_matters{group="till",grade="critical"}', values: "1+0x8" }
      - { series: 'baton_matters{group="",grade="critical"}', values: "1+0x8" }
    alert_rule_test:
      - eval_time: 1m
        alertname: BatonWaitsForPerson
        exp_alerts:
          - exp_labels: { severity: warning, group: shop }
            exp_annotations: { summary: "A run is waiting for an operator: baton runs shop" }
          - exp_labels: { severity: warning, group: till }
            exp_annotations: { summary: "A run is waiting for an operator: baton runs till" }
      - eval_time: 1m
        alertname: BatonCritical
        exp_alerts:
          - exp_labels: { severity: critical, group: till }
            exp_annotations: { summary: "till has a critical alert: run baton status" }
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "The cluster has a critical alert: run baton status" }
