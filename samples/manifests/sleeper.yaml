# A service that has no pods while it is idle: the first request starts one, whether it comes by the Service's own address or by
# the Gateway, which listens on port 8080.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sleeper
  annotations:
    autoscaling.naru.dev/idle-timeout: 30s
spec:
  selector:
    matchLabels: { app: sleeper }
  template:
    metadata:
      labels: { app: sleeper }
    spec:
      containers:
        - name: hello
          image: hello:v1
          ports:
            - containerPort: 8080
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
---
apiVersion: v1
kind: Service
metadata:
  name: sleeper
spec:
  type: LoadBalancer
  selector: { app: sleeper }
  ports:
    - port: 80
      targetPort: 8080
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: sleeper
spec:
  gatewayClassName: naru
  listeners:
    - { name: http, port: 8080, protocol: HTTP }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: sleeper
spec:
  parentRefs:
    - name: sleeper
  rules:
    - backendRefs:
        - { name: sleeper, port: 80 }
