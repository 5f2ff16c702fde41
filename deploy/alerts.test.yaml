# Unit tests of alerts.yaml: `promtool test rules deploy/alerts.test.yaml`, or `.ci/run alerts`.
#
# Series have one sample per minute: `0+60x20` starts at 0 and grows by 60 for 20 minutes. Each test compares all firing
# alerts, so it also fails on an alert that it does not expect. `max_over_time` lists those that fired at any time.
rule_files:
  - alerts.yaml
evaluation_interval: 1m

tests:
  # Healthy clusters.
  - name: 30 % errors on every node raise no alert
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+70x20
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="error"}'
        values: 0+30x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="ok"}'
        values: 0+700x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="error"}'
        values: 0+300x20
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="ok"}'
        values: 0+770x20
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="error"}'
        values: 0+330x20
    promql_expr_test:
      - expr: &firing |
          group by (alertname, node, service, method) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 20m
        exp_samples: []

  - name: a burst of 2 minutes raises no alert
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="failed"}'
        values: 0x5 6000 12000x13
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="ok"}'
        values: 0+1200x20
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="failed"}'
        values: 0x5 6000 12000x13
      - series: 'nebula_calls_refused_total{node="db-1", reason="overloaded"}'
        values: 0x5 6000 12000x13
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: a restart raises no alert
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+600x5 _ _ 0+600x12
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="failed"}'
        values: 0x5 300x14
      - series: 'nebula_peers_unreachable{node="web-1"}'
        values: 0x5 1 1 0x12
      - series: 'nebula_nodes_crash_looping{node="web-1"}'
        values: 0x20
      - series: 'nebula_calls_refused_total{node="db-1", reason="draining"}'
        values: 0x4 50x15
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: 1 % failed calls raise no alert
    interval: 1m
    input_series:
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="ok"}'
        values: 0+990x20
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="failed"}'
        values: 0+10x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: errors of a sole provider raise no alert
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="error"}'
        values: 0+600x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: a node with few calls is no outlier
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="error"}'
        values: 0+2x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: nodes of different clusters are not compared
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{job="shop", node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{job="mail", node="db-2", service="Users", method="find", outcome="error"}'
        values: 0+600x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: a call that finishes after 8 minutes raises no alert
    interval: 1m
    input_series:
      - series: 'nebula_method_oldest_seconds{node="db-1", service="Users", method="export"}'
        values: 0+60x8 0x11
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  # Failures.
  - name: calls that reach no node raise NebulaMethodFailing
    interval: 1m
    input_series:
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="failed"}'
        values: 0+60x20
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="list", outcome="ok"}'
        values: 0+6000x20
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaMethodFailing", service="Users", method="find"}'
            value: 1

  - name: one failing call per minute raises NebulaMethodFailing
    interval: 1m
    input_series:
      - series: 'nebula_outgoing_calls_total{node="web-1", service="Users", method="find", outcome="failed"}'
        values: 0+1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaMethodFailing", service="Users", method="find"}'
            value: 1

  - name: failures that only servers report raise NebulaMethodFailing
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+80x20
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="failed"}'
        values: 0+20x20
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaMethodFailing", service="Users", method="find"}'
            value: 1

  - name: a node that returns only errors is an outlier
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{node="db-3", service="Users", method="find", outcome="error"}'
        values: 0+600x20
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaNodeErrorOutlier", node="db-3", service="Users", method="find"}'
            value: 1

  - name: a node that returns only errors is an outlier next to 30 % errors
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+70x20
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="error"}'
        values: 0+30x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="error"}'
        values: 0+100x20
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaNodeErrorOutlier", node="db-2", service="Users", method="find"}'
            value: 1

  - name: two broken nodes of three are outliers
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="error"}'
        values: 0+600x20
      - series: 'nebula_method_calls_total{node="db-3", service="Users", method="find", outcome="error"}'
        values: 0+600x20
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaNodeErrorOutlier", node="db-2", service="Users", method="find"}'
            value: 1
          - labels: '{alertname="NebulaNodeErrorOutlier", node="db-3", service="Users", method="find"}'
            value: 1

  - name: a node whose calls panic is an outlier
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+6000x20
      - series: 'nebula_method_calls_total{node="db-2", service="Users", method="find", outcome="failed"}'
        values: 0+60x20
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaNodeErrorOutlier", node="db-2", service="Users", method="find"}'
            value: 1

  - name: a call that never finishes raises NebulaCallsStuck
    interval: 1m
    input_series:
      - series: 'nebula_method_oldest_seconds{node="db-1", service="Users", method="export"}'
        values: 0+60x20
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="NebulaCallsStuck", node="db-1", service="Users", method="export"}'
            value: 1

  - name: an intermittently unreachable peer raises NebulaPeersUnreachable
    interval: 1m
    input_series:
      - series: 'nebula_peers_unreachable{node="web-1"}'
        values: 1 1 0 1 1 0 1 1
      - series: 'nebula_peers_unreachable{node="db-1"}'
        values: 0x7
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaPeersUnreachable", node="web-1"}'
            value: 1

  - name: a crash loop that several nodes report raises one NebulaCrashLoop
    interval: 1m
    input_series:
      - series: 'nebula_nodes_crash_looping{node="web-1"}'
        values: 0 0 1x5
      - series: 'nebula_nodes_crash_looping{node="db-1"}'
        values: 0 0 1x5
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="NebulaCrashLoop"}'
            value: 1

  - name: shedding 20 % of the calls raises NebulaSheddingLoad
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+800x20
      - series: 'nebula_calls_refused_total{node="db-1", reason="overloaded"}'
        values: 0+200x20
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaSheddingLoad", node="db-1"}'
            value: 1

  - name: shedding all calls raises NebulaSheddingLoad
    interval: 1m
    input_series:
      - series: 'nebula_calls_refused_total{node="db-1", reason="overloaded"}'
        values: 0+200x20
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NebulaSheddingLoad", node="db-1"}'
            value: 1

  - name: shedding 1 % of the calls raises only NebulaOverloaded
    interval: 1m
    input_series:
      - series: 'nebula_method_calls_total{node="db-1", service="Users", method="find", outcome="ok"}'
        values: 0+990x20
      - series: 'nebula_calls_refused_total{node="db-1", reason="overloaded"}'
        values: 0+10x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="NebulaOverloaded", node="db-1"}'
            value: 1

  - name: a late job and a failing recurring job raise their alerts
    interval: 1m
    input_series:
      - series: 'nebula_jobs_oldest_due_seconds{node="web-1", queue="shop"}'
        values: 0+60x20
      - series: 'nebula_jobs_oldest_due_seconds{node="web-2", queue="shop"}'
        values: 0+60x20
      - series: 'nebula_jobs_oldest_due_seconds{node="web-1", queue="billing"}'
        values: 200x20
      - series: 'nebula_jobs_recurring_failing{node="web-1", queue="billing"}'
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="NebulaJobsLate"}'
            value: 1
          - labels: '{alertname="NebulaRecurringJobFailing"}'
            value: 1

  - name: a certificate that is not renewed raises its alert
    interval: 1m
    input_series:
      - series: 'nebula_warnings{node="db-1", kind="certificate_expiring"}'
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="NebulaCertificateExpiring", node="db-1"}'
            value: 1

  - name: a node without the policy of its peers raises its alert
    interval: 1m
    input_series:
      - series: 'nebula_warnings{node="db-1", kind="policy_missing"}'
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="NebulaPolicyMissing", node="db-1"}'
            value: 1

  - name: an expired certificate raises its alert, but a valid one or a stopped node does not
    interval: 1m
    input_series:
      - series: 'nebula_certificate_expiry_seconds{node="db-1"}'
        values: 600-60x20
      - series: 'nebula_certificate_expiry_seconds{node="db-2"}'
        values: 3600-60x20
      - series: 'nebula_certificate_expiry_seconds{node="db-3"}'
        values: 0x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="NebulaCertificateExpired", node="db-1"}'
            value: 1

  - name: unhealthy work raises its alert
    interval: 1m
    input_series:
      - series: 'nebula_work_condition{node="db-1", kind="job", name="Mail.send", condition="stuck"}'
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="NebulaWorkUnhealthy"}'
            value: 1

  - name: a lost quorum and one without tolerance raise their alerts, and a quorum of all members none
    interval: 1m
    input_series:
      - series: 'nebula_quorum_members{node="web-1", service="Ledger"}'
        values: 3+0x20
      - series: 'nebula_quorum_live{node="web-1", service="Ledger"}'
        values: 1+0x20
      - series: 'nebula_quorum_tolerance{node="web-1", service="Ledger"}'
        values: -1+0x20
      - series: 'nebula_quorum_members{node="web-1", service="Stock"}'
        values: 3+0x20
      - series: 'nebula_quorum_live{node="web-1", service="Stock"}'
        values: 2+0x20
      - series: 'nebula_quorum_tolerance{node="web-1", service="Stock"}'
        values: 0+0x20
      - series: 'nebula_quorum_members{node="web-1", service="Pair"}'
        values: 2+0x20
      - series: 'nebula_quorum_live{node="web-1", service="Pair"}'
        values: 2+0x20
      - series: 'nebula_quorum_tolerance{node="web-1", service="Pair"}'
        values: 0+0x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="NebulaQuorumLost", service="Ledger"}'
            value: 1
          - labels: '{alertname="NebulaQuorumAtRisk", service="Stock"}'
            value: 1

  - name: a lasting surplus and a colocated majority raise an alert, and a rollout none
    interval: 1m
    input_series:
      - series: 'nebula_quorum_surplus{node="db-1", service="Cache"}'
        values: 1+0x20
      - series: 'nebula_quorum_colocated{node="db-1", service="Cache"}'
        values: 0+0x20
      - series: 'nebula_quorum_surplus{node="db-1", service="Ledger"}'
        values: 0+0x20
      - series: 'nebula_quorum_colocated{node="db-1", service="Ledger"}'
        values: 1+0x20
      - series: 'nebula_quorum_surplus{node="db-1", service="Stock"}'
        values: 0+0x14 1+0x5
      - series: 'nebula_quorum_colocated{node="db-1", service="Stock"}'
        values: 0+0x20
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="NebulaMajorityUnsafe", service="Cache"}'
            value: 1
          - labels: '{alertname="NebulaMajorityUnsafe", service="Ledger"}'
            value: 1
