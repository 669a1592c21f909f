{{/* The prefix of all object names. Its length leaves room for suffixes and for the revision label of a StatefulSet. */}}
{{- define "muster.name" -}}
{{- $default := contains "muster" .Release.Name | ternary .Release.Name (printf "%s-muster" .Release.Name) -}}
{{- .Values.fullnameOverride | default $default | replace "." "-" | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{/* The labels of all nodes of this release. */}}
{{- define "muster.selector" -}}
app.kubernetes.io/name: muster
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of the nodes that serve connections. */}}
{{- define "muster.edgeSelector" -}}
{{ include "muster.selector" . }}
muster-edge: "true"
{{- end }}

{{/* The name and labels of an object. Arguments: the root context, and the suffix of the name. */}}
{{- define "muster.metadata" -}}
{{- $root := first . -}}
name: {{ include "muster.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "muster.selector" $root | nindent 2 }}
  app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
  {{- with $root.Values.commonLabels }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* The tiers that have pods, each with the suffix of its name. */}}
{{- define "muster.tiers" -}}
core: ""
{{- if .Values.edge.replicas }}
edge: -edge
{{- end }}
{{- end }}

{{- define "muster.webHost" -}}
{{ .Values.web.host | default .Values.domain }}
{{- end }}

{{- define "muster.uploadHost" -}}
{{ .Values.upload.host | default (printf "upload.%s" .Values.domain) }}
{{- end }}

{{/* The host names of the HTTPS listener, as JSON. */}}
{{- define "muster.webHosts" -}}
{{ list (include "muster.webHost" .) (eq .Values.upload.store "off" | ternary "" (include "muster.uploadHost" .)) | compact | toJson }}
{{- end }}

{{- define "muster.admins" -}}
{{ .Values.admins | default (list (printf "admin@%s" .Values.domain)) | toJson }}
{{- end }}

{{- define "muster.mainSecret" -}}
{{ .Values.existingSecret | default (printf "%s-secrets" (include "muster.name" .)) }}
{{- end }}

{{- define "muster.linkSecret" -}}
{{ .Values.existingLinkSecret | default (printf "%s-link" (include "muster.name" .)) }}
{{- end }}

{{/* The source of the certificate for clients: existing, certManager, acme or generated. */}}
{{- define "muster.tlsSource" -}}
{{- $sources := list -}}
{{- if .Values.tls.existingSecret }}{{ $sources = append $sources "existing" }}{{ end -}}
{{- if .Values.tls.certManager.issuer }}{{ $sources = append $sources "certManager" }}{{ end -}}
{{- if .Values.tls.acme.enabled }}{{ $sources = append $sources "acme" }}{{ end -}}
{{- if and .Values.tls.acme.enabled .Values.ingress.enabled }}{{ fail "tls.acme gives the Ingress no certificate. Use tls.certManager." }}{{ end -}}
{{- if gt (len $sources) 1 }}{{ fail "tls names more than one source of the certificate. Keep one." }}{{ end -}}
{{- first $sources | default "generated" -}}
{{- end }}

{{- define "muster.tlsSecret" -}}
{{- $suffix := eq (include "muster.tlsSource" .) "certManager" | ternary "tls" "test-tls" -}}
{{ .Values.tls.existingSecret | default (printf "%s-%s" (include "muster.name" .) $suffix) }}
{{- end }}

{{/* The names that the certificate needs, as JSON. Other servers also check the names of services and components. */}}
{{- define "muster.certificateNames" -}}
{{- $names := list -}}
{{- range prepend .Values.extraDomains (merge (dict "name" .Values.domain) .Values.domainSettings) -}}
  {{- $names = concat $names (list .name (.conference | default (printf "conference.%s" .name))) -}}
  {{- if $.Values.federation.enabled }}{{ $names = append $names (.pubsub | default (printf "pubsub.%s" .name)) }}{{ end -}}
{{- end -}}
{{- if .Values.federation.enabled }}{{ range .Values.components }}{{ $names = append $names .name }}{{ end }}{{ end -}}
{{- concat $names (include "muster.webHosts" . | fromJsonArray) .Values.tls.extraNames | uniq | toJson -}}
{{- end }}

{{/* Not empty if the chart starts PostgreSQL. */}}
{{- define "muster.bundlesPostgres" -}}
{{- $storage := .Values.storage -}}
{{- if and (has "postgres" (list $storage.kind $storage.redis.archives)) (not $storage.postgres.url) }}true{{ end -}}
{{- end }}

{{/* The labels of the pods of jobs and tests. No Service selects them. */}}
{{- define "muster.jobSelector" -}}
app.kubernetes.io/name: muster-job
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Not empty if no node may run. */}}
{{- define "muster.isStopped" -}}
{{- if or .Values.stopped .Values.restore.file }}true{{ end -}}
{{- end }}

{{/* The entries of a map that are not empty, as YAML. Arguments: the indentation, and the map. */}}
{{- define "muster.nonEmpty" -}}
{{- range $key, $value := last . }}{{ if $value }}{{ dict $key $value | toYaml | nindent (first $) }}{{ end }}{{ end }}
{{- end }}
