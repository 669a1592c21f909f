# The files of the jobs.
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
# Each version of the nodes' file has its own ConfigMap. A pod that is not yet replaced restarts with its old file.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "muster.metadata" (list . (include "muster.nodeFileSuffix" .)) | nindent 2 }}
  {{- if .Values.jobs.applySettings }}
  # Helm keeps the objects of hooks. With `resource-policy: keep` in their place, a rollback would fail.
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
  {{- end }}
data:
  muster.toml: |
    {{- include "muster.toml" (list . "node") | nindent 4 }}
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
