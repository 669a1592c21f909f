{{/* The fields that the pods of nodes and jobs share. Argument: the root context. */}}
{{- define "muster.podBasics" -}}
serviceAccountName: {{ include "muster.name" . }}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.pod.securityContext | nindent 2 }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- with .Values.pod.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- end }}

{{- define "muster.image" -}}
{{- $image := .Values.image -}}
image: "{{ $image.repository }}{{ with $image.digest }}@{{ . }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end }}"
imagePullPolicy: {{ $image.pullPolicy }}
{{- end }}

{{- define "muster.restrictions" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/*
The mounts of the last container, and the volumes of its pod.
Arguments: the root context, a text, the suffix of the ConfigMap with the configuration, and whether the pod needs the backups.
The pod gets only the secrets whose paths are in the text. So a new secret of the cluster's settings restarts no node.
*/}}
{{- define "muster.volumes" -}}
{{- $root := first . }}{{ $text := index . 1 }}{{ $values := $root.Values }}{{ $name := include "muster.name" $root -}}
{{- /* Each entry has a name, a path and a source. The data directory has nothing that must outlive the pod. */ -}}
{{- /* A backup, a restore or an import writes temporary files of any size there, so it is on disk. */ -}}
{{- $all := list
  (list "data" "/var/lib/muster" (dict "emptyDir" dict))
  (list "config" "/etc/muster/config" (dict "configMap" (dict "name" (print $name (index . 2)))))
  (list "members" "/etc/muster/members" (dict "configMap" (dict "name" (print $name "-members")))) -}}
{{- $secrets := dict "link" (dict "secretName" (include "muster.linkSecret" $root)) "tls" (dict "secretName" (include "muster.tlsSecret" $root)) -}}
{{- range $values.extraSecrets }}{{ $_ := set $secrets (print "extra/" .) (dict "secretName" .) }}{{ end -}}
{{- range $secret, $keys := (include "muster.config" $root | fromJson).files -}}
  {{- $items := list -}}
  {{- range $keys }}{{ if contains (print "/secrets/" $secret "/" .) $text }}{{ $items = append $items (dict "key" . "path" .) }}{{ end }}{{ end -}}
  {{- $_ := set $secrets (print "secrets/" $secret) (dict "secretName" $secret "items" $items) -}}
{{- end -}}
{{- range $path, $source := $secrets }}{{ if contains (print "/etc/muster/" $path "/") $text -}}
  {{- /* Mode 288 is 0440. Muster refuses a secret that all users can read. */ -}}
  {{- $all = append $all (list (contains "/" $path | ternary (print "secret-" (len $all)) $path) (print "/etc/muster/" $path) (dict "secret" (set $source "defaultMode" 288))) -}}
{{- end }}{{ end -}}
{{- if eq $values.upload.store "directory" -}}
  {{- $claim := required "upload.existingClaim is empty. Name a claim that all pods can write." $values.upload.existingClaim -}}
  {{- $all = append $all (list "files" "/srv/muster/files" (dict "persistentVolumeClaim" (dict "claimName" $claim))) -}}
{{- end -}}
{{- if last . -}}
  {{- $all = append $all (list "backups" "/backups" (dict "persistentVolumeClaim" (dict "claimName" ($values.backup.existingClaim | default (print $name "-backups"))))) -}}
{{- end -}}
{{ indent 4 "volumeMounts:" }}
      {{- range $all }}
      - {name: {{ first . }}, mountPath: {{ index . 1 }}, readOnly: {{ hasPrefix "/etc/" (index . 1) }}}
      {{- end }}
      {{- with $values.pod.extraVolumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  {{- range $all }}
  - name: {{ first . }}
    {{- last . | toYaml | nindent 4 }}
  {{- end }}
  {{- with $values.pod.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* The template of a pod that runs one command of Muster on the store. Arguments: the root context, and the arguments of the command. */}}
{{- define "muster.jobPod" -}}
{{- $root := first . }}{{ $values := $root.Values }}{{ $arguments := last . -}}
{{- $isCheck := eq (first $arguments) "check" -}}
{{- $text := include "muster.config" $root -}}
{{- /* The check runs before the upgrade, so the chart may not have created the certificate yet. That of the links takes its place. */ -}}
{{- $hasNewCertificate := and $isCheck (has (include "muster.tlsSource" $root) (list "generated" "certManager")) -}}
{{- if $isCheck }}{{ $text = include "muster.toml" (list $root "node") }}{{ end -}}
{{- if $hasNewCertificate }}{{ $text = replace "/etc/muster/tls/" "" $text }}{{ end -}}
metadata:
  labels:
    {{- include "muster.jobSelector" $root | nindent 4 }}
    {{- with merge dict $values.jobs.labels $values.commonLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- include "muster.nonEmpty" (list 2 (pick $values.jobs "annotations")) }}
spec:
  {{- include "muster.podBasics" $root | nindent 2 }}
  {{- include "muster.nonEmpty" (list 2 (pick $values.core "nodeSelector" "tolerations")) }}
  restartPolicy: Never
  containers:
    - name: muster
      {{- include "muster.image" $root | nindent 6 }}
      args: {{ toJson $arguments }}
      terminationMessagePolicy: FallbackToLogsOnError
      env:
        - {name: MUSTER_CONFIG, value: /etc/muster/config/muster.toml}
        - {name: MUSTER_NODE__ID, value: {{ $isCheck | ternary (print (include "muster.name" $root) "-0") "job" }}}
        - {name: MUSTER_CLUSTER__ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        {{- if $hasNewCertificate }}
        - {name: MUSTER_TLS__CERTIFICATE, value: /etc/muster/link/tls.crt}
        - {name: MUSTER_TLS__KEY, value: /etc/muster/link/tls.key}
        {{- end }}
        {{- with $values.pod.env }}{{ toYaml . | nindent 8 }}{{ end }}
      resources:
        {{- toYaml $values.jobs.resources | nindent 8 }}
      {{- include "muster.restrictions" $root | nindent 6 }}
      {{- include "muster.volumes" (list $root (print $text (toJson $values.pod.env)) ($isCheck | ternary (include "muster.nodeFileSuffix" $root) "") (not (has (first $arguments) (list "check" "config")))) | nindent 2 }}
{{- end }}
