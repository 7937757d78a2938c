# Scrapes a Naru cluster from one of its hosts. It needs the files kubeconfig, token and ca.crt beside it: see docs/reference/monitoring.md.
# The labels job, metrics_path and node are those of kube-prometheus, so that its build of kubernetes-mixin works.
global:
  scrape_interval: 30s
  evaluation_interval: 30s

rule_files: [alerts.yml]

scrape_configs:
# A member of the control plane is one process with one page of metrics. kubernetes-mixin expects three jobs, so each keeps its part.
- job_name: apiserver
  scheme: https
  authorization: &token {credentials_file: token}
  tls_config: &member_tls {ca_file: ca.crt, server_name: kubernetes}
  kubernetes_sd_configs: &members
  - {role: endpoints, kubeconfig_file: kubeconfig, namespaces: {names: [default]}}
  relabel_configs: &only_members
  - {action: keep, source_labels: [__meta_kubernetes_service_name], regex: kubernetes}
  metric_relabel_configs:
  - {action: drop, source_labels: [__name__, component], regex: "(scheduler|workqueue)_.*|rest_client_.*;kube-.*"}

- job_name: kube-scheduler
  scheme: https
  authorization: *token
  tls_config: *member_tls
  kubernetes_sd_configs: *members
  relabel_configs: *only_members
  metric_relabel_configs:
  - {action: keep, source_labels: [__name__, component], regex: "(scheduler|process)_.*|rest_client_.*;kube-scheduler"}

- job_name: kube-controller-manager
  scheme: https
  authorization: *token
  tls_config: *member_tls
  kubernetes_sd_configs: *members
  relabel_configs: *only_members
  metric_relabel_configs:
  - {action: keep, source_labels: [__name__, component], regex: "(workqueue|process)_.*|rest_client_.*;kube-controller-manager"}

- job_name: kubelet
  scheme: https
  authorization: *token
  tls_config: &node_tls {ca_file: ca.crt}
  kubernetes_sd_configs: &nodes
  - {role: node, kubeconfig_file: kubeconfig}
  relabel_configs: &node_labels
  - {target_label: job, replacement: kubelet}
  - {target_label: metrics_path, source_labels: [__metrics_path__]}
  - {target_label: node, source_labels: [__meta_kubernetes_node_name]}
  metric_relabel_configs:
  # kubelet_node_name has the label node itself.
  - {action: labeldrop, regex: exported_node}

- job_name: cadvisor
  metrics_path: /metrics/cadvisor
  scheme: https
  authorization: *token
  tls_config: *node_tls
  kubernetes_sd_configs: *nodes
  relabel_configs: *node_labels

- job_name: probes
  metrics_path: /metrics/probes
  scheme: https
  authorization: *token
  tls_config: *node_tls
  kubernetes_sd_configs: *nodes
  relabel_configs: *node_labels
