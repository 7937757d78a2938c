# Prometheus alerts for a Naru cluster. They need neither kube-state-metrics nor node-exporter, and know the job names of
# prometheus.yml, of the chart kube-prometheus-stack and of the chart prometheus.
groups:
- name: naru-control-plane
  rules:
  - alert: NaruControlPlaneDown
    expr: absent(up{job=~"apiserver|kubernetes-api-?servers"} == 1)
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: No member of the control plane responds to Prometheus.
      description: Running pods continue, but nothing is scheduled, replaced or woken up.
  - alert: NaruNoLeader
    expr: naru_store_has_leader == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The member {{ $labels.instance }} knows no leader of the store "{{ $labels.store }}".
      description: It is cut off from the others, or most voters are down. Writes fail. See "naru member ls".
  - alert: NaruMemberUnreachable
    # The aggregation keeps the alert when another member becomes the leader.
    expr: max by (cluster, member) (naru_member_reachable) == 0
    for: 3m
    labels: {severity: warning}
    annotations:
      summary: The member {{ $labels.member }} does not respond to the leader.
      description: The control plane survives one failure less. Start the member, or replace it.
  - alert: NaruFrequentLeaderChanges
    expr: sum by (cluster) (increase(naru_leader_terms_total[30m])) > 4
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The control plane had {{ $value | printf "%.0f" }} new leaders in 30 minutes.
      description: Look for a slow disk, an overloaded host, or packet loss between the members.
  - alert: NaruCertificateExpiresSoon
    # Members renew their certificates 30 days ahead.
    expr: naru_certificate_expiration_timestamp_seconds - time() < 21 * 86400
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The certificate "{{ $labels.certificate }}" of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
      description: The member's log says why it was not renewed. A CA is renewed only at a start.
  - alert: NaruSnapshotOverdue
    expr: time() - naru_snapshot_last_success_timestamp_seconds > 2 * naru_snapshot_interval_seconds
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The member {{ $labels.instance }} has missed its scheduled snapshots.
      description: The member's log says why. Often the directory is full, or the bucket refuses the credentials.
  - alert: NaruAPIErrors
    expr: |
      sum by (cluster, instance) (rate(apiserver_request_total{code=~"5..|429"}[5m]))
        / sum by (cluster, instance) (rate(apiserver_request_total[5m])) > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The API server {{ $labels.instance }} fails or rejects {{ $value | humanizePercentage }} of its requests.
      description: The labels of apiserver_request_total tell which resources are affected.
  - alert: NaruAPISlow
    expr: |
      histogram_quantile(0.99, sum by (cluster, instance, le) (
        rate(apiserver_request_sli_duration_seconds_bucket{scope="resource"}[5m]))) > 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The API server {{ $labels.instance }} needs more than a second for 1 % of the requests for single objects.
      description: Waits for webhooks are not included. Look at the disks and CPUs of the members.
  - alert: NaruPodsUnschedulable
    expr: sum by (cluster) (scheduler_pending_pods{queue="unschedulable"}) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} pods fit on no node."
      description: Their events with the reason FailedScheduling say why.
  - alert: NaruControllerBehind
    expr: |
      histogram_quantile(0.9, sum by (cluster, name, le) (rate(workqueue_queue_duration_seconds_bucket[5m]))) > 10
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Work waits for more than ten seconds in the queue {{ $labels.name }}.
      description: Look for slow admission webhooks, and at the leader's CPU.

- name: naru-nodes
  rules:
  - alert: NaruNodeDown
    expr: up{job=~"kubelet|kubernetes-nodes", metrics_path=~"/metrics|"} == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The node {{ $labels.instance }} does not respond to Prometheus.
      description: See "kubectl get nodes". If the node is ready, a firewall may block its port.
  - alert: NaruVolumeFillsUp
    expr: kubelet_volume_stats_available_bytes / kubelet_volume_stats_capacity_bytes < 0.1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has {{ $value | humanizePercentage }} of its space left.
      description: Expand the claim, or delete data.
  - alert: NaruTaskFailed
    # A task's series begins with its first failure, which increase() does not see.
    expr: |
      increase(naru_task_failures_total[15m]) > 0
        or (naru_task_failures_total > 0 unless last_over_time(naru_task_failures_total[1h] offset 15m))
    labels: {severity: warning}
    annotations:
      summary: The task "{{ $labels.task }}" of {{ $labels.instance }} failed, and was started again.
      description: This is a bug in Naru, or a runtime was killed. The log of the process has the cause.

- name: naru-requests
  rules:
  - alert: NaruWorkloadErrors
    expr: |
      sum by (cluster, namespace, workload) (rate(naru_workload_request_duration_seconds_count{status_class="5xx"}[5m]))
        / sum by (cluster, namespace, workload) (rate(naru_workload_request_duration_seconds_count[5m])) > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.workload }} fails {{ $value | humanizePercentage }} of its requests."
      description: '"naru console" shows the last failures.'
  - alert: NaruRouteErrors
    expr: |
      sum by (cluster, route) (rate(naru_route_request_duration_seconds_count{status_class="5xx"}[5m]))
        / sum by (cluster, route) (rate(naru_route_request_duration_seconds_count[5m])) > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.route }} fails {{ $value | humanizePercentage }} of its requests."
      description: If no workload reports errors, the route's Service may have no ready pod.
  - alert: NaruWorkloadTraps
    expr: sum by (cluster, namespace, workload, cause) (rate(naru_workload_traps_total[5m])) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Guests of {{ $labels.namespace }}/{{ $labels.workload }} keep trapping ({{ $labels.cause }}).
      description: '"naru console" shows the last backtrace.'
  - alert: NaruWorkloadSaturated
    expr: |
      histogram_quantile(0.9, sum by (cluster, namespace, workload, le) (rate(naru_workload_queue_duration_seconds_bucket[5m]))) > 0.5
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Requests to {{ $labels.namespace }}/{{ $labels.workload }} wait for more than half a second for an instance.
      description: Give it more replicas, more memory, or a higher limit of concurrent requests.
  - alert: NaruTelemetryDropped
    expr: sum by (cluster, instance, kind) (rate(naru_telemetry_dropped_total{kind!="log_line"}[5m])) > 0
    for: 15m
    labels: {severity: info}
    annotations:
      summary: The node {{ $labels.instance }} drops telemetry ({{ $labels.kind }}).
      description: The collector is down or slow, or a guest produces too much. Requests are not affected.

- name: naru-queues
  rules:
  - alert: NaruQueueBehind
    expr: max by (cluster, namespace, queue) (naru_queue_oldest_due_age_seconds) > 900
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: A message of {{ $labels.namespace }}/{{ $labels.queue }} has been due for {{ $value | humanizeDuration }}.
      description: '"naru queue ls" says whether the queue delivers. If it does, raise its concurrency.'
  - alert: NaruQueueMessagesFailed
    expr: max by (cluster, namespace, queue) (naru_queue_failed_messages) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.queue }} has {{ $value }} messages that have used up their attempts."
      description: See "naru queue failed", and retry or purge them. They are deleted after 14 days.
