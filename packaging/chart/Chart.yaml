apiVersion: v2
name: naru
description: A whole Naru cluster in one unprivileged pod, for a trial in another Kubernetes
type: application
version: 0.1.0
