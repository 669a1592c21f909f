{{- with .Values.ingress }}
{{- if .enabled }}
{{- $fileBytes := dig "upload" "file_bytes_max" 100000000 $.Values.settings | int64 }}
{{- /* Each controller ignores the annotations of the others. */}}
{{- $defaults := dict
  "nginx.ingress.kubernetes.io/backend-protocol" (.backendTls | ternary "HTTPS" "HTTP")
  "nginx.ingress.kubernetes.io/proxy-body-size" (toString $fileBytes)
  "nginx.ingress.kubernetes.io/proxy-read-timeout" "3600"
  "nginx.ingress.kubernetes.io/upstream-hash-by" "$remote_addr"
  "haproxy.org/server-ssl" (toString .backendTls)
  "haproxy.org/load-balance" "source" }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "muster.metadata" (list $ "") | nindent 2 }}
  annotations:
    {{- mergeOverwrite $defaults .annotations | toYaml | nindent 4 }}
spec:
  {{- with .className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  tls:
    - hosts: {{ include "muster.webHosts" $ }}
      secretName: {{ .tlsSecretName | default (include "muster.tlsSecret" $) | quote }}
  rules:
    {{- range include "muster.webHosts" $ | fromJsonArray }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "muster.name" $ }}-internal
                port: {number: 5443}
    {{- end }}
{{- end }}
{{- end }}
