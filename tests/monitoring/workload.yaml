# A service that sleeps at first, with a probe, a volume and a route: every panel of the dashboard has something to show.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, annotations: {autoscaling.naru.dev/idle-timeout: 1h}}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: service02:v1
        ports: [{containerPort: 8080}]
        resources: {limits: {cpu: "1", memory: 128Mi}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 8080}}}}
---
# An aggregated API server that is unavailable.
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.missing.example.com}
spec:
  group: missing.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  insecureSkipTLSVerify: true
  service: {namespace: default, name: missing}
---
apiVersion: naru.dev/v1alpha1
kind: Queue
metadata: {name: mail}
spec: {target: {service: web}}
