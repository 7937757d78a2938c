# For `promtool test rules`. Each case has a time at which its alert is silent, and one at which it fires once. Samples are a minute apart.
rule_files: [../../packaging/monitoring/alerts.yml]
tests:
- name: The control plane is down when its last member is.
  interval: 1m
  input_series:
  - {series: 'up{job="apiserver", instance="a"}', values: 0x30}
  - {series: 'up{job="apiserver", instance="b"}', values: 1x9 0x20}
  promql_expr_test:
  - {eval_time: 9m, expr: 'ALERTS{alertname="NaruControlPlaneDown", alertstate="firing"}'}
  - {eval_time: 13m, expr: 'count(ALERTS{alertname="NaruControlPlaneDown", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: An election is no outage.
  interval: 1m
  input_series:
  - {series: 'naru_store_has_leader{instance="a", store="objects"}', values: 1 0 1 1 0x10}
  promql_expr_test:
  - {eval_time: 2m, expr: 'ALERTS{alertname="NaruNoLeader", alertstate="firing"}'}
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="NaruNoLeader", alertstate="firing", instance="a", store="objects"})', exp_samples: [{value: 1}]}
- name: A lost member stays one alert when the leader changes.
  interval: 1m
  input_series:
  - {series: 'naru_member_reachable{instance="a", member="cedar"}', values: 1 0 0 stale}
  - {series: 'naru_member_reachable{instance="b", member="cedar"}', values: _x3 0x10}
  - {series: 'naru_member_reachable{instance="b", member="birch"}', values: 1x13}
  promql_expr_test:
  - {eval_time: 3m, expr: 'ALERTS{alertname="NaruMemberUnreachable", alertstate="firing"}'}
  - {eval_time: 4m, expr: 'count(ALERTS{alertname="NaruMemberUnreachable", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: A rolling upgrade is not too many leaders.
  interval: 1m
  input_series:
  - {series: 'naru_leader_terms_total{instance="a"}', values: 0x10 1x10 2x39 3+1x20}
  - {series: 'naru_leader_terms_total{instance="b"}', values: 0x15 1x65}
  promql_expr_test:
  - {eval_time: 50m, expr: 'ALERTS{alertname="NaruFrequentLeaderChanges", alertstate="firing"}'}
  - {eval_time: 75m, expr: 'count(ALERTS{alertname="NaruFrequentLeaderChanges", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: A certificate that is renewed on time never alerts.
  interval: 1m
  input_series:
  - {series: 'naru_certificate_expiration_timestamp_seconds{certificate="server"}', values: 864000x30}
  - {series: 'naru_certificate_expiration_timestamp_seconds{certificate="admin"}', values: 2592000x30}
  promql_expr_test:
  - {eval_time: 10m, expr: 'ALERTS{alertname="NaruCertificateExpiresSoon", alertstate="firing"}'}
  - {eval_time: 20m, expr: 'count(ALERTS{alertname="NaruCertificateExpiresSoon", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: Snapshots are overdue after two intervals.
  interval: 1m
  input_series:
  - {series: 'naru_snapshot_last_success_timestamp_seconds{instance="a"}', values: 600x60}
  - {series: 'naru_snapshot_interval_seconds{instance="a"}', values: 600x60}
  promql_expr_test:
  - {eval_time: 44m, expr: 'ALERTS{alertname="NaruSnapshotOverdue", alertstate="firing"}'}
  - {eval_time: 47m, expr: 'count(ALERTS{alertname="NaruSnapshotOverdue", alertstate="firing", instance="a"})', exp_samples: [{value: 1}]}
- name: Errors of clients are not those of the API.
  interval: 1m
  input_series:
  - {series: 'apiserver_request_total{instance="a", code="404"}', values: 0+100x50}
  - {series: 'apiserver_request_total{instance="a", code="429"}', values: 0x20 0+20x29}
  promql_expr_test:
  - {eval_time: 20m, expr: 'ALERTS{alertname="NaruAPIErrors", alertstate="firing"}'}
  - {eval_time: 40m, expr: 'count(ALERTS{alertname="NaruAPIErrors", alertstate="firing", instance="a"})', exp_samples: [{value: 1}]}
- name: Requests for single objects become slow.
  interval: 1m
  input_series:
  - {series: 'apiserver_request_sli_duration_seconds_bucket{instance="a", scope="resource", le="1.0"}', values: 0+100x20 2000x29}
  - {series: 'apiserver_request_sli_duration_seconds_bucket{instance="a", scope="resource", le="5.0"}', values: 0+100x50}
  - {series: 'apiserver_request_sli_duration_seconds_bucket{instance="a", scope="resource", le="+Inf"}', values: 0+100x50}
  promql_expr_test:
  - {eval_time: 20m, expr: 'ALERTS{alertname="NaruAPISlow", alertstate="firing"}'}
  - {eval_time: 40m, expr: 'count(ALERTS{alertname="NaruAPISlow", alertstate="firing", instance="a"})', exp_samples: [{value: 1}]}
- name: Pods with gates wait on purpose.
  interval: 1m
  input_series:
  - {series: 'scheduler_pending_pods{queue="gated"}', values: 5x50}
  - {series: 'scheduler_pending_pods{queue="unschedulable"}', values: 0x20 2x29}
  promql_expr_test:
  - {eval_time: 30m, expr: 'ALERTS{alertname="NaruPodsUnschedulable", alertstate="firing"}'}
  - {eval_time: 40m, expr: 'count(ALERTS{alertname="NaruPodsUnschedulable", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: A queue becomes slow.
  interval: 1m
  input_series:
  - {series: 'workqueue_queue_duration_seconds_bucket{name="job-controller", le="1.0"}', values: 0+100x20 2000x29}
  - {series: 'workqueue_queue_duration_seconds_bucket{name="job-controller", le="100.0"}', values: 0+100x50}
  - {series: 'workqueue_queue_duration_seconds_bucket{name="job-controller", le="+Inf"}', values: 0+100x50}
  promql_expr_test:
  - {eval_time: 20m, expr: 'ALERTS{alertname="NaruControllerBehind", alertstate="firing"}'}
  - {eval_time: 45m, expr: 'count(ALERTS{alertname="NaruControllerBehind", alertstate="firing", name="job-controller"})', exp_samples: [{value: 1}]}
- name: A node is one alert, although it has several targets.
  interval: 1m
  input_series:
  - {series: 'up{job="kubelet", metrics_path="/metrics"}', values: 0x10}
  - {series: 'up{job="kubelet", metrics_path="/metrics/probes"}', values: 0x10}
  promql_expr_test:
  - {eval_time: 4m, expr: 'ALERTS{alertname="NaruNodeDown", alertstate="firing"}'}
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="NaruNodeDown", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: A volume fills up.
  interval: 1m
  input_series:
  - {series: 'kubelet_volume_stats_available_bytes{persistentvolumeclaim="data"}', values: 50x20 5x29}
  - {series: 'kubelet_volume_stats_capacity_bytes{persistentvolumeclaim="data"}', values: 100x50}
  promql_expr_test:
  - {eval_time: 20m, expr: 'ALERTS{alertname="NaruVolumeFillsUp", alertstate="firing"}'}
  - {eval_time: 40m, expr: 'count(ALERTS{alertname="NaruVolumeFillsUp", alertstate="firing", persistentvolumeclaim="data"})', exp_samples: [{value: 1}]}
- name: The first failure of a task alerts, and the alert ends.
  interval: 1m
  input_series:
  - {series: 'naru_task_failures_total{task="scheduler"}', values: _x5 1x60}
  promql_expr_test:
  - {eval_time: 30m, expr: 'ALERTS{alertname="NaruTaskFailed", alertstate="firing"}'}
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="NaruTaskFailed", alertstate="firing", task="scheduler"})', exp_samples: [{value: 1}]}
- name: A later failure alerts again.
  interval: 1m
  input_series:
  - {series: 'naru_task_failures_total{task="scheduler"}', values: 1x40 2x10}
  promql_expr_test:
  - {eval_time: 39m, expr: 'ALERTS{alertname="NaruTaskFailed", alertstate="firing"}'}
  - {eval_time: 42m, expr: 'count(ALERTS{alertname="NaruTaskFailed", alertstate="firing", task="scheduler"})', exp_samples: [{value: 1}]}
- name: A workload begins to fail.
  interval: 1m
  input_series:
  - {series: 'naru_workload_request_duration_seconds_count{workload="deployment.web", status_class="4xx"}', values: 0+100x50}
  - {series: 'naru_workload_request_duration_seconds_count{workload="deployment.web", status_class="5xx"}', values: 0+1x20 20+20x29}
  promql_expr_test:
  - {eval_time: 20m, expr: 'ALERTS{alertname="NaruWorkloadErrors", alertstate="firing"}'}
  - {eval_time: 40m, expr: 'count(ALERTS{alertname="NaruWorkloadErrors", alertstate="firing", workload="deployment.web"})', exp_samples: [{value: 1}]}
- name: A route begins to fail.
  interval: 1m
  input_series:
  - {series: 'naru_route_request_duration_seconds_count{route="Ingress shop/web", status_class="4xx"}', values: 0+100x50}
  - {series: 'naru_route_request_duration_seconds_count{route="Ingress shop/web", status_class="5xx"}', values: 0+1x20 20+20x29}
  promql_expr_test:
  - {eval_time: 20m, expr: 'ALERTS{alertname="NaruRouteErrors", alertstate="firing"}'}
  - {eval_time: 40m, expr: 'count(ALERTS{alertname="NaruRouteErrors", alertstate="firing", route="Ingress shop/web"})', exp_samples: [{value: 1}]}
- name: A single trap does not alert.
  interval: 1m
  input_series:
  - {series: 'naru_workload_traps_total{cause="memory"}', values: 0 1x29 2+1x30}
  promql_expr_test:
  - {eval_time: 18m, expr: 'ALERTS{alertname="NaruWorkloadTraps", alertstate="firing"}'}
  - {eval_time: 55m, expr: 'count(ALERTS{alertname="NaruWorkloadTraps", alertstate="firing", cause="memory"})', exp_samples: [{value: 1}]}
- name: Requests begin to wait.
  interval: 1m
  input_series:
  - {series: 'naru_workload_queue_duration_seconds_bucket{workload="deployment.web", le="0.1"}', values: 0+100x20 2000x29}
  - {series: 'naru_workload_queue_duration_seconds_bucket{workload="deployment.web", le="2.5"}', values: 0+100x50}
  - {series: 'naru_workload_queue_duration_seconds_bucket{workload="deployment.web", le="+Inf"}', values: 0+100x50}
  promql_expr_test:
  - {eval_time: 20m, expr: 'ALERTS{alertname="NaruWorkloadSaturated", alertstate="firing"}'}
  - {eval_time: 40m, expr: 'count(ALERTS{alertname="NaruWorkloadSaturated", alertstate="firing", workload="deployment.web"})', exp_samples: [{value: 1}]}
- name: A short burst of drops does not alert.
  interval: 1m
  input_series:
  - {series: 'naru_telemetry_dropped_total{kind="spans"}', values: 0 9x29 10+9x30}
  promql_expr_test:
  - {eval_time: 18m, expr: 'ALERTS{alertname="NaruTelemetryDropped", alertstate="firing"}'}
  - {eval_time: 55m, expr: 'count(ALERTS{alertname="NaruTelemetryDropped", alertstate="firing", kind="spans"})', exp_samples: [{value: 1}]}
- name: A queue stops delivering.
  interval: 1m
  input_series:
  - {series: 'naru_queue_oldest_due_age_seconds{namespace="shop", queue="shop.mail"}', values: 0+60x30}
  promql_expr_test:
  - {eval_time: 15m, expr: 'ALERTS{alertname="NaruQueueBehind", alertstate="firing"}'}
  - {eval_time: 25m, expr: 'count(ALERTS{alertname="NaruQueueBehind", alertstate="firing", queue="shop.mail"})', exp_samples: [{value: 1}]}
- name: Failed messages stay one alert when the leader changes.
  interval: 1m
  input_series:
  - {series: 'naru_queue_failed_messages{instance="a", queue="shop.mail"}', values: 0 2 2 stale}
  - {series: 'naru_queue_failed_messages{instance="b", queue="shop.mail"}', values: _x3 2x10}
  promql_expr_test:
  - {eval_time: 4m, expr: 'ALERTS{alertname="NaruQueueMessagesFailed", alertstate="firing"}'}
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="NaruQueueMessagesFailed", alertstate="firing"})', exp_samples: [{value: 1}]}
