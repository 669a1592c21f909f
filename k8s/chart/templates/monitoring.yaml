{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "muster.metadata" (list $ "") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The alert rules expect the job "muster".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "muster.selector" $ | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .interval }}
      # The name of a pod is stable, and its address is not.
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
{{- end }}
{{- end }}
{{- with .Values.monitoring.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "muster.metadata" (list $ "") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- $.Files.Get "files/alerts.yml" | required "The chart lacks files/alerts.yml." | trim | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.grafanaDashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "muster.metadata" (list $ "-grafana") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  muster.json: |
    {{- $.Files.Get "files/grafana.json" | required "The chart lacks files/grafana.json." | trim | nindent 4 }}
{{- end }}
{{- end }}
