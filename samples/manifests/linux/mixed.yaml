# WebAssembly and Linux containers of one Pod share localhost and volumes; the image decides which kind a container is.
apiVersion: v1
kind: Pod
metadata:
  name: mixed
  labels: { app: mixed }
spec:
  initContainers:
    - name: prepare
      image: busybox:v1
      command: [sh, -c, "echo Written by a Linux init container. > /data/note"]
      volumeMounts: [{ name: data, mountPath: /data }]
  containers:
    - name: web
      image: hello:v1
      ports:
        - containerPort: 8080
    - name: shell
      image: busybox:v1
      # A container's first process ignores SIGTERM unless it has a handler, and would be killed only after 30 seconds.
      command: [sh, -c, "trap 'exit 0' TERM; cat /data/note; while :; do wget -qO- http://localhost:8080/; sleep 60 & wait; done"]
      volumeMounts: [{ name: data, mountPath: /data }]
  volumes:
    - name: data
      emptyDir: {}
