# Alerts for Phalanx. They apply to all jobs whose names begin with "phalanx".
#
# The error alerts assume an SLO of 99.9 % successful requests for each route. For another SLO,
# replace 0.001. They are burn rate alerts, as in "Alerting on SLOs" in Google's Site Reliability
# Workbook: the long window shows that the errors matter, and the short window that they continue.
# Fewer than 10 errors never cause an alert.
groups:
  - name: phalanx
    rules:
      - alert: PhalanxNodeDown
        expr: up{job=~"phalanx.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus can't reach {{ $labels.instance }}."
          description: "gwctl cluster status shows whether the other nodes reach it."

      # The nodes have already filtered out short bursts and noise.
      - alert: PhalanxCriticalProblem
        expr: max by (job, problem) (phalanx_problem_critical{job=~"phalanx.*"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has the critical problem {{ $labels.problem }}."
          description: "gwctl doctor names the cause."

      - alert: PhalanxProblem
        expr: >-
          max by (job, problem) (phalanx_problem{job=~"phalanx.*"}) > 0
          unless max by (job, problem) (phalanx_problem_critical{job=~"phalanx.*"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has the problem {{ $labels.problem }}."
          description: "gwctl doctor says what to do."

      - alert: PhalanxPanic
        expr: sum by (job, instance) (increase(phalanx_panics_total{job=~"phalanx.*"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A bug has ended an operation on {{ $labels.instance }}."
          description: "Search the log of the node for 'has panicked', and please report the line."

      # At this rate, the error budget of 30 days is used up in 2 days.
      - alert: PhalanxErrorBudgetFast
        expr: >-
          sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*", class="5xx"}[1h]))
            / sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*"}[1h])) > 14.4 * 0.001
          and sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*", class="5xx"}[5m]))
            / sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*"}[5m])) > 14.4 * 0.001
          and sum by (job, route) (increase(phalanx_route_requests_total{job=~"phalanx.*", class="5xx"}[1h])) >= 10
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to route {{ $labels.route }} failed in the last hour."
          description: "gwctl traffic --route {{ $labels.route }} --by code --since 1h says why."

      # At this rate, the error budget is used up in 5 days.
      - alert: PhalanxErrorBudgetSlow
        expr: >-
          sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*", class="5xx"}[6h]))
            / sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*"}[6h])) > 6 * 0.001
          and sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*", class="5xx"}[30m]))
            / sum by (job, route) (rate(phalanx_route_requests_total{job=~"phalanx.*"}[30m])) > 6 * 0.001
          and sum by (job, route) (increase(phalanx_route_requests_total{job=~"phalanx.*", class="5xx"}[6h])) >= 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to route {{ $labels.route }} failed in the last 6 hours."
          description: "gwctl traffic --route {{ $labels.route }} --by code --since 6h says why."
