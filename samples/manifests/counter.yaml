# Two replicas that share a counter. The cluster's key-value store needs no set-up.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: counter
  labels: { app: counter }
spec:
  replicas: 2
  selector:
    matchLabels: { app: counter }
  template:
    metadata:
      labels: { app: counter }
    spec:
      containers:
        - name: counter
          image: counter:v1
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
  name: counter
spec:
  selector: { app: counter }
  ports:
    - port: 80
      targetPort: 8080
