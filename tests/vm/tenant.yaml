# The pods of the tenant in checks.sh.
apiVersion: v1
kind: Pod
metadata: {name: own, labels: {app: own}}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: web
      image: hello:v1
      ports: [{containerPort: 8080}]
      resources: {limits: {memory: 64Mi, cpu: 500m}, requests: {cpu: 10m}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata: {name: own}
spec: {selector: {app: own}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: main
      image: busybox:v1
      command: [sleep, "86400"]
      resources: {limits: {memory: 64Mi, cpu: 500m}, requests: {cpu: 10m}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
