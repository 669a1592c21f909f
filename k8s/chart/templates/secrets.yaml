{{- /* The data of a Secret with a new certificate and its own certificate authority, whose key is discarded. Argument: the DNS names. */}}
{{- define "muster.newCertificate" -}}
{{- $ca := genCAWithKey "Muster chart CA" 3650 (genPrivateKey "ecdsa") -}}
{{- $certificate := genSignedCertWithKey (first . | trunc 64) nil . 3650 $ca (genPrivateKey "ecdsa") -}}
ca.crt: {{ b64enc $ca.Cert }}
tls.crt: {{ b64enc $certificate.Cert }}
tls.key: {{ b64enc $certificate.Key }}
{{- end }}

{{- $name := include "muster.name" . }}
{{- $config := include "muster.config" . | fromJson }}
{{- if not .Values.existingSecret }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "muster.mainSecret" .)).data | default dict }}
{{- range $config.generated }}
  {{- if not (hasKey $data .) }}{{ $_ := set $data . (randAlphaNum 48 | b64enc) }}{{ end }}
{{- end }}
---
# The store accepts only nodes with the same cluster key, so this Secret stays after `helm uninstall`.
apiVersion: v1
kind: Secret
metadata:
  {{- include "muster.metadata" (list . "-secrets") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}

{{- $certificates := dict }}
{{- if not .Values.existingLinkSecret }}
  {{- $_ := set $certificates "-link" (list $config.sections.cluster.name) }}
{{- end }}
{{- if include "muster.bundlesPostgres" . }}
  {{- $_ := set $certificates "-postgres" (list (printf "%s-postgres" $name)) }}
{{- end }}
{{- if eq (include "muster.tlsSource" .) "generated" }}
  {{- $_ := set $certificates "-test-tls" (include "muster.certificateNames" . | fromJsonArray) }}
{{- end }}
{{- range $suffix, $names := $certificates }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace (print $name $suffix) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "muster.metadata" (list $ $suffix) | nindent 2 }}
  annotations:
    dns-names: {{ join "," $names | quote }}
    {{- if eq $suffix "-link" }}
    helm.sh/resource-policy: keep
    {{- end }}
type: kubernetes.io/tls
data:
  {{- if eq (dig "metadata" "annotations" "dns-names" "" $old) (join "," $names) }}
  {{- toYaml $old.data | nindent 2 }}
  {{- else }}
  {{- include "muster.newCertificate" $names | nindent 2 }}
  {{- end }}
{{- end }}
