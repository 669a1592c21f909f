{{- $service := .Values.service -}}
# The public address. A client can connect to any ready node.
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "") | nindent 2 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- if ne $service.type "ClusterIP" }}
  externalTrafficPolicy: {{ $service.externalTrafficPolicy }}
  {{- end }}
  {{- include "muster.nonEmpty" (list 2 (pick $service "loadBalancerClass" "loadBalancerSourceRanges" "ipFamilyPolicy" "ipFamilies" "sessionAffinity")) }}
  selector:
    {{- include "muster.edgeSelector" . | nindent 4 }}
  ports:
    - {name: client, port: 5222, targetPort: client}
    - {name: client-tls, port: 5223, targetPort: client-tls}
    {{- if .Values.federation.enabled }}
    - {name: server, port: 5269, targetPort: server}
    {{- end }}
    {{- if not .Values.ingress.enabled }}
    - {name: https, port: 443, targetPort: web}
    {{- end }}
    {{- if and (include "muster.adminServices" .) $service.dashboard }}
    - {name: dashboard, port: 8443, targetPort: dashboard}
    {{- end }}
    {{- if .Values.tls.acme.enabled }}
    - {name: http, port: 80, targetPort: acme}
    {{- end }}
---
# Nodes find each other by this name. It includes pods that are not ready, or no pod could become the first member.
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "-peers") | nindent 2 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "muster.selector" . | nindent 4 }}
  ports:
    - {name: link, port: 5270, targetPort: link}
    - {name: gossip, port: 5271, targetPort: gossip, protocol: UDP}
    - {name: metrics, port: 5280, targetPort: metrics}
{{- $hasDashboard := and (include "muster.adminServices" .) (not $service.dashboard) }}
{{- if or $hasDashboard .Values.ingress.enabled .Values.components }}
---
# The address for administrators, the Ingress controller and components.
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "-internal") | nindent 2 }}
spec:
  selector:
    {{- include "muster.edgeSelector" . | nindent 4 }}
  ports:
    {{- if .Values.ingress.enabled }}
    {{- $protocol := .Values.ingress.backendTls | ternary "https" "http" }}
    - {name: {{ $protocol }}, port: 5443, targetPort: web, appProtocol: {{ $protocol }}}
    {{- end }}
    {{- if $hasDashboard }}
    - {name: dashboard, port: 8443, targetPort: dashboard}
    {{- end }}
    {{- if .Values.components }}
    - {name: component, port: 5347, targetPort: component}
    {{- end }}
{{- end }}
{{- if .Values.sites.enabled }}
{{- $sites := .Values.sites.service }}
---
# The address for other sites. Any ready node accepts their connections.
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "-sites") | nindent 2 }}
  {{- with $sites.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $sites.type }}
  {{- if ne $sites.type "ClusterIP" }}
  externalTrafficPolicy: {{ $sites.externalTrafficPolicy }}
  {{- end }}
  {{- include "muster.nonEmpty" (list 2 (pick $sites "loadBalancerClass" "loadBalancerSourceRanges" "ipFamilyPolicy" "ipFamilies")) }}
  selector:
    {{- include "muster.selector" . | nindent 4 }}
  ports:
    - {name: sites, port: {{ $sites.port }}, targetPort: sites}
{{- end }}
