# Tests the alerts. Run: promtool test rules phalanx.rules.test.yml
rule_files: [phalanx.rules.yml]
evaluation_interval: 1m

tests:
  - name: a node that stays away causes an alert, and a restart does not
    interval: 1m
    input_series:
      - {series: 'up{job="phalanx", instance="a:9000"}', values: "1 0 0 0 0"}
      - {series: 'up{job="phalanx", instance="b:9000"}', values: "1 1 1 0 1"}
      - {series: 'up{job="other", instance="c:9100"}', values: "0 0 0 0 0"}
    alert_rule_test:
      - eval_time: 3m
        alertname: PhalanxNodeDown
        exp_alerts:
          - exp_labels: {job: phalanx, instance: "a:9000", severity: warning}
            exp_annotations:
              summary: "Prometheus can't reach a:9000."
              description: "gwctl cluster status shows whether the other nodes reach it."

  - name: a problem of all nodes causes one alert
    interval: 1m
    input_series:
      - {series: 'phalanx_problem{job="phalanx-eu", instance="a:9000", problem="TargetsOut"}', values: "0 1 1 1"}
      - {series: 'phalanx_problem{job="phalanx-eu", instance="b:9000", problem="TargetsOut"}', values: "0 1 1 1"}
      - {series: 'phalanx_problem{job="phalanx-eu", instance="a:9000", problem="DiskFull"}', values: "0 0 0 0"}
    alert_rule_test:
      - eval_time: 3m
        alertname: PhalanxProblem
        exp_alerts:
          - exp_labels: {job: phalanx-eu, problem: TargetsOut, severity: warning}
            exp_annotations:
              summary: "The cluster has the problem TargetsOut."
              description: "gwctl doctor says what to do."

  - name: a critical problem causes only the critical alert
    interval: 1m
    input_series:
      - {series: 'phalanx_problem{job="phalanx", instance="a:9000", problem="ErrorsUp"}', values: "0 1 1 1"}
      - {series: 'phalanx_problem_critical{job="phalanx", instance="a:9000", problem="ErrorsUp"}', values: "0 1 1 1"}
    alert_rule_test:
      - {eval_time: 3m, alertname: PhalanxProblem, exp_alerts: []}
      - eval_time: 2m
        alertname: PhalanxCriticalProblem
        exp_alerts:
          - exp_labels: {job: phalanx, problem: ErrorsUp, severity: critical}
            exp_annotations:
              summary: "The cluster has the critical problem ErrorsUp."
              description: "gwctl doctor names the cause."

  - name: one panic causes an alert for a while
    interval: 1m
    input_series:
      - {series: 'phalanx_panics_total{job="phalanx", instance="a:9000", operation="request"}', values: "0 0 1+0x30"}
      - {series: 'phalanx_panics_total{job="phalanx", instance="b:9000", operation="request"}', values: "0+0x32"}
    alert_rule_test:
      - eval_time: 3m
        alertname: PhalanxPanic
        exp_alerts:
          - exp_labels: {job: phalanx, instance: "a:9000", severity: warning}
            exp_annotations:
              summary: "A bug has ended an operation on a:9000."
              description: "Search the log of the node for 'has panicked', and please report the line."
      - {eval_time: 20m, alertname: PhalanxPanic, exp_alerts: []}

  - name: many errors cause an alert at once, few after a while, and single ones never
    interval: 1m
    input_series:
      # 5 % for half an hour.
      - {series: 'phalanx_route_requests_total{job="phalanx", route="broken", class="2xx"}', values: "0+950x120"}
      - {series: 'phalanx_route_requests_total{job="phalanx", route="broken", class="5xx"}', values: "0+50x30 1500+0x89"}
      # 1 % all the time.
      - {series: 'phalanx_route_requests_total{job="phalanx", route="leaking", class="2xx"}', values: "0+990x120"}
      - {series: 'phalanx_route_requests_total{job="phalanx", route="leaking", class="5xx"}', values: "0+10x120"}
      # 0.1 % all the time.
      - {series: 'phalanx_route_requests_total{job="phalanx", route="steady", class="2xx"}', values: "0+999x120"}
      - {series: 'phalanx_route_requests_total{job="phalanx", route="steady", class="5xx"}', values: "0+1x120"}
      # One error in a few requests.
      - {series: 'phalanx_route_requests_total{job="phalanx", route="quiet", class="2xx"}', values: "0+1x120"}
      - {series: 'phalanx_route_requests_total{job="phalanx", route="quiet", class="5xx"}', values: "0 0 1+0x118"}
    alert_rule_test:
      - eval_time: 5m
        alertname: PhalanxErrorBudgetFast
        exp_alerts:
          - exp_labels: {job: phalanx, route: broken, severity: critical}
            exp_annotations:
              summary: "5% of the requests to route broken failed in the last hour."
              description: "gwctl traffic --route broken --by code --since 1h says why."
      - {eval_time: 5m, alertname: PhalanxErrorBudgetSlow, exp_alerts: []}
      - {eval_time: 36m, alertname: PhalanxErrorBudgetFast, exp_alerts: []}
      - eval_time: 2h
        alertname: PhalanxErrorBudgetSlow
        exp_alerts:
          - exp_labels: {job: phalanx, route: leaking, severity: warning}
            exp_annotations:
              summary: "1% of the requests to route leaking failed in the last 6 hours."
              description: "gwctl traffic --route leaking --by code --since 6h says why."
