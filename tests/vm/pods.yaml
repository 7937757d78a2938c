# The workloads of checks.sh. The label `step` says when each is created.
apiVersion: v1
kind: Pod
metadata: {name: hello, labels: {step: first, app: hello}}
spec:
  containers: [{name: web, image: "hello:v1", ports: [{containerPort: 8080}], resources: {limits: {memory: 32Mi}}}]
---
apiVersion: v1
kind: Service
metadata: {name: hello, labels: {step: first}}
spec: {selector: {app: hello}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: isolated, labels: {step: worker}}
spec:
  runtimeClassName: naru-isolated
  containers: [{name: web, image: "hello:v1", resources: {limits: {memory: 32Mi}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {step: first, app: web}}
spec:
  containers:
    - name: web
      image: busybox:v1
      command: [sh, -c, "trap exit TERM; echo linux >/tmp/index.html; httpd -f -h /tmp & wait"]
      resources: {requests: {memory: 32Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: web, labels: {step: first}}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: db, labels: {step: first}}
spec:
  terminationGracePeriodSeconds: 60
  containers:
    - name: db
      image: busybox:v1
      command: [sh, -c, "trap 'echo term >>/db/journal; sleep 5; echo closed >>/db/journal; exit 0' TERM; while :; do sleep 1; done"]
      lifecycle: {preStop: {exec: {command: [sh, -c, "echo hook >>/db/journal"]}}}
      resources: {limits: {memory: 64Mi, cpu: 500m}}
      volumeMounts: [{name: db, mountPath: /db}]
  volumes: [{name: db, hostPath: {path: /srv/db, type: DirectoryOrCreate}}]
---
apiVersion: v1
kind: Pod
metadata: {name: above-limit, labels: {step: limit}}
spec:
  restartPolicy: Never
  containers: [{name: main, image: "busybox:v1", command: [dd, if=/dev/zero, of=/dev/null, bs=100M], resources: {limits: {memory: 32Mi}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unlimited, labels: {step: pressure}}
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: busybox:v1
      # Each dd keeps 20 MiB, because nothing reads its output. Towards the end, the pod grows as slowly as the emulated
      # agent works.
      command:
        - sh
        - -c
        - |
          while :; do
            dd if=/dev/zero bs=20M count=1 | sleep 1000 &
            sleep $(awk '/MemAvailable/ { print ($2 > 500000 ? 0.5 : 4) }' /proc/meminfo)
          done
