{{- with .Values.tls.certManager }}
{{- if .issuer }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "muster.metadata" (list $ "") | nindent 2 }}
spec:
  secretName: {{ include "muster.tlsSecret" $ }}
  dnsNames: {{ include "muster.certificateNames" $ }}
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    name: {{ .issuer | quote }}
    kind: {{ .kind | quote }}
    group: {{ .group | quote }}
{{- end }}
{{- end }}
