# A pod with the fields that spin-operator sets.
apiVersion: v1
kind: Secret
metadata: { name: operator }
stringData:
  ca-certificates.crt: CERTIFICATE
  runtime-config.toml: |
    [key_value_store.cache]
    type = "spin"
---
apiVersion: v1
kind: Pod
metadata:
  name: operator
  labels: { core.spinkube.dev/app-name: operator }
spec:
  runtimeClassName: wasmtime-spin-v2
  containers:
    - name: operator
      image: pushed:v1
      command: ["/"]
      ports: [{ name: http-app, containerPort: 80 }]
      env:
        - { name: SPIN_HTTP_LISTEN_ADDR, value: "0.0.0.0:80" }
        - { name: SPIN_VARIABLE_BACKEND, value: backend }
        - { name: SPIN_COMPONENTS_TO_RETAIN, value: "closed,private" }
        - { name: SPIN_MAX_INSTANCE_MEMORY, value: "40000000" }
      readinessProbe:
        httpGet: { path: /.well-known/spin/health, port: 80 }
        periodSeconds: 1
        timeoutSeconds: 60
      volumeMounts:
        - { name: spin-runtime-config, mountPath: /runtime-config.toml, subPath: runtime-config.toml, readOnly: true }
        - { name: spin-ca, mountPath: /etc/ssl/certs/ca-certificates.crt, subPath: ca-certificates.crt, readOnly: true }
  volumes:
    - { name: spin-runtime-config, secret: { secretName: operator } }
    - { name: spin-ca, secret: { secretName: operator } }
---
# Each Service also has port 8080, which the test can call without privileges.
apiVersion: v1
kind: Service
metadata: { name: operator }
spec:
  selector: { core.spinkube.dev/app-name: operator }
  ports: [{ name: http, port: 80, targetPort: http-app }, { name: test, port: 8080, targetPort: http-app }]
---
# A pod as in the examples of containerd-shim-spin, which declare no ports.
apiVersion: v1
kind: Pod
metadata:
  name: shim
  labels: { app: shim }
spec:
  runtimeClassName: wasmtime-spin
  containers:
    - name: shim
      image: built:v1
      command: ["/"]
      env: [{ name: BACKEND, value: backend }]
      resources:
        limits: { cpu: 100m, memory: 128Mi }
---
apiVersion: v1
kind: Service
metadata: { name: shim }
spec:
  selector: { app: shim }
  ports: [{ name: http, port: 80 }, { name: test, port: 8080, targetPort: 80 }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: shop }
spec:
  gatewayClassName: naru
  listeners: [{ name: http, port: 8080, protocol: HTTP }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: operator }
spec:
  parentRefs: [{ name: shop }]
  hostnames: [operator.example]
  rules: [{ backendRefs: [{ name: operator, port: 80 }] }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: shim }
spec:
  parentRefs: [{ name: shop }]
  hostnames: [shim.example]
  rules: [{ backendRefs: [{ name: shim, port: 80 }] }]
