{{- define "naru.labels" -}}
app.kubernetes.io/name: naru
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Not 6443: `kubectl port-forward` needs the same port on the user's host, where another cluster often has that one. */}}
{{- define "naru.apiPort" -}}
7443
{{- end }}
