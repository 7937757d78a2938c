# The workloads of hosts.sh: a client on amber, and two servers on birch.
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: amber
  containers: [{name: main, image: "busybox:v1", command: [sh, -c, "trap exit TERM; sleep 86400 & wait"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: hello, labels: {app: hello}}
spec:
  nodeName: birch
  containers: [{name: web, image: "hello:v1", ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: hello}
spec: {selector: {app: hello}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: hello}
spec: {defaultBackend: {service: {name: hello, port: {number: 80}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: birch
  containers:
    - name: web
      image: busybox:v1
      command: [sh, -c, "trap exit TERM; echo linux >/tmp/index.html; seq 50000 >/tmp/large; httpd -f -h /tmp & wait"]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
