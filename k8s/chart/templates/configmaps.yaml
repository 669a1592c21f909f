apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "muster.metadata" (list . "") | nindent 2 }}
data:
  muster.toml: |
    {{- include "muster.toml" (list . "node") | nindent 4 }}
  {{- if .Values.jobs.applySettings }}
  chart.toml: |
    {{- include "muster.toml" (list . "cluster") | nindent 4 }}
  {{- end }}
---
# The nodes that the cluster should have. Running pods read changes, and remove other nodes from the list of members when they are down.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "muster.metadata" (list . "-members") | nindent 2 }}
data:
  members: |
    {{- range $tier, $suffix := include "muster.tiers" . | fromYaml }}
    {{- range until (int (get $.Values $tier).replicas) }}
    {{ include "muster.name" $ }}{{ $suffix }}-{{ . }}
    {{- end }}
    {{- end }}
