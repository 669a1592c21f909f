apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "muster.metadata" (list . "") | nindent 2 }}
data:
  muster.toml: |
    {{- include "muster.toml" . | nindent 4 }}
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
