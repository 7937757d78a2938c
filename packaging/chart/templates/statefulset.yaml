{{- $apiPort := include "naru.apiPort" . }}
{{- if eq (toString .Values.service.port) $apiPort }}
{{- fail (printf "choose another service.port, because the API has the port %s" $apiPort) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels:
    {{- include "naru.labels" . | nindent 4 }}
spec:
  # A second replica would be another cluster behind the same Service.
  replicas: 1
  serviceName: {{ .Release.Name | quote }}
  # Otherwise, an upgrade that corrects a value waits for the broken pod to become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "naru.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "naru.labels" . | nindent 8 }}
    spec:
      # Naru needs nothing of the cluster around it.
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      # Naru gives its pods 60 seconds to stop, and then its runtime 10.
      terminationGracePeriodSeconds: 80
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise, each start opens the private keys to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
        {{- if lt (int .Values.service.port) 1024 }}
        sysctls:
          - { name: net.ipv4.ip_unprivileged_port_start, value: {{ .Values.service.port | quote }} }
        {{- end }}
      containers:
        - name: naru
          image: {{ required "set image to the image that `make dist` makes, as in --set image=registry.example.com/naru:VERSION" .Values.image | quote }}
          args:
            - up
            - --network=loopback
            - --listen=127.0.0.1:{{ $apiPort }}
            - --gateway-address=$(POD_IP)
            - --gateway-port={{ .Values.service.port }}
            - {{ printf "--domain=%s" .Values.domain | quote }}
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          ports:
            - { name: http, containerPort: {{ .Values.service.port }} }
          # The kubelet does not reach the API, and the gateway opens its port only with the first application.
          readinessProbe:
            exec: { command: [naru, host, ls] }
            periodSeconds: 5
            timeoutSeconds: 15
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /home/naru }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size | quote }}
