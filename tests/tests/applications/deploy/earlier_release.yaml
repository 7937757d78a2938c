# The objects that the last release without Applications made for
#   naru deploy notes:v1 --no-storage --host notes.example.com --env 'PLAIN=$(A)' --secret OTHER=other --secret TOKEN=leaked
apiVersion: v1
kind: Secret
metadata:
  name: notes-1a2b3c4d
  namespace: shop
  labels: {app.kubernetes.io/managed-by: naru-deploy, app.kubernetes.io/instance: notes}
immutable: true
stringData: {OTHER: other, TOKEN: leaked}
---
apiVersion: v1
kind: Service
metadata:
  name: notes
  namespace: shop
  labels: {app.kubernetes.io/managed-by: naru-deploy, app.kubernetes.io/instance: notes}
spec:
  selector: {app.kubernetes.io/managed-by: naru-deploy, app.kubernetes.io/instance: notes, deploy.naru.dev/track: stable}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: notes
  namespace: shop
  labels: {app.kubernetes.io/managed-by: naru-deploy, app.kubernetes.io/instance: notes, scheduling.naru.dev/spread: "true"}
  annotations: {scheduling.naru.dev/default-replicas: "1"}
spec:
  replicas: 1
  revisionHistoryLimit: 5
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0}}
  selector:
    matchLabels: {app.kubernetes.io/managed-by: naru-deploy, app.kubernetes.io/instance: notes, deploy.naru.dev/track: stable}
  template:
    metadata:
      labels: {app.kubernetes.io/managed-by: naru-deploy, app.kubernetes.io/instance: notes, deploy.naru.dev/track: stable}
      annotations:
        deploy.naru.dev/program: stateless
        kubectl.kubernetes.io/restartedAt: "2026-01-01T00:00:00.123456789Z"
        wasm.naru.dev/idle-timeout: 1m
        wasm.naru.dev/key-value-store: notes
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
        - name: main
          image: notes:v1
          ports: [{name: http, containerPort: 8080}]
          readinessProbe: {tcpSocket: {port: http}, periodSeconds: 1}
          env:
            - {name: PLAIN, value: "$$(A)"}
            - {name: OTHER, valueFrom: {secretKeyRef: {name: notes-1a2b3c4d, key: OTHER}}}
            - {name: TOKEN, valueFrom: {secretKeyRef: {name: notes-1a2b3c4d, key: TOKEN}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: notes
  namespace: shop
  labels: {app.kubernetes.io/managed-by: naru-deploy, app.kubernetes.io/instance: notes}
spec:
  parentRefs: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: kube-system, name: default}]
  hostnames: [notes.example.com]
  rules: [{backendRefs: [{name: notes, port: 80, weight: 100}]}]
