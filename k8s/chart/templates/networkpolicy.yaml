{{- with .Values.networkPolicy }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "muster.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "muster.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: client
        - port: client-tls
        {{- if and (include "muster.adminServices" $) $.Values.service.dashboard }}
        - port: dashboard
        {{- end }}
        {{- if $.Values.federation.enabled }}
        - port: server
        {{- end }}
        {{- if $.Values.tls.acme.enabled }}
        - port: acme
        {{- end }}
    - ports:
        - port: web
      {{- if and $.Values.ingress.enabled .ingressFrom }}
      from: {{ toJson .ingressFrom }}
      {{- end }}
    - ports:
        - port: link
        - {port: gossip, protocol: UDP}
      from:
        - podSelector:
            matchLabels:
              {{- include "muster.selector" $ | nindent 14 }}
    {{- /* A backup reads the metrics, and slows down while users wait. */}}
    {{- $jobs := dict "podSelector" (dict "matchLabels" (include "muster.jobSelector" $ | fromYaml)) }}
    - ports:
        - port: metrics
      from: {{ append (.metricsFrom | default list) $jobs | toJson }}
    {{- /* A rule with an empty list would admit all sources. */}}
    {{- if and (include "muster.adminServices" $) .dashboardFrom }}
    - ports:
        - port: dashboard
      from: {{ toJson .dashboardFrom }}
    {{- end }}
    {{- if and $.Values.components .componentsFrom }}
    - ports:
        - port: component
      from: {{ toJson .componentsFrom }}
    {{- end }}
    {{- if $.Values.sites.enabled }}
    - ports:
        - port: sites
      {{- with .sitesFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
    {{- with .extraRules }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
{{- end }}
