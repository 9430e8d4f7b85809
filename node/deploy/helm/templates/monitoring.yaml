{{- define "quorate.monitoringMetadata" -}}
{{ include "quorate.metadata" . }}
{{- with (first .).Values.monitoring.labels }}
{{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "quorate.monitoringMetadata" (list . "") | nindent 2 }}
spec:
  # The job is NAMESPACE/NAME. The alerts need one job per cluster, with "quorate" in its name.
  selector:
    matchLabels: {{- include "quorate.selector" (list . "member") | nindent 6 }}
  podMetricsEndpoints:
  - port: metrics
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "quorate.monitoringMetadata" (list . "") | nindent 2 }}
spec: {{- .Files.Get "monitoring/alerts.yml" | required "the chart lacks monitoring/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "quorate.monitoringMetadata" (list . "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  quorate.json: {{ .Files.Get "monitoring/dashboard.json" | required "the chart lacks monitoring/dashboard.json" | quote }}
{{- end }}
