{{- $name := include "muster.name" . }}
{{- $config := include "muster.config" . | fromJson }}
{{- $pod := .Values.pod }}
{{- range $tierName, $suffix := include "muster.tiers" . | fromYaml }}
{{- $tier := get $.Values $tierName }}
{{- $selector := printf "%s\napp.kubernetes.io/component: %s" (include "muster.selector" $) $tierName }}
{{- $hasBothRoles := and (eq $tierName "core") (or (empty $.Values.edge.replicas) (not $.Values.edge.exclusive)) }}
{{- $roles := $hasBothRoles | ternary (list "edge" "core") (list $tierName) }}
---
# The pods start together, and find each other through the headless Service. The name of a pod is the id of its node.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "muster.metadata" (list $ $suffix) | nindent 2 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ $tier.replicas }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $selector | nindent 8 }}
        muster-edge: {{ has "edge" $roles | quote }}
        {{- with $pod.labels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include "muster.toml" $ | sha256sum }}
        {{- if not $.Values.monitoring.serviceMonitor.enabled }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "5280"
        prometheus.io/path: /metrics
        {{- end }}
        {{- with $pod.annotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The sum of preStop, the drain, 25 s to leave the cluster, and 5 s in reserve.
      {{- $node := $config.sections.node }}
      terminationGracePeriodSeconds: {{ add $pod.preStopSeconds ($node.drain_delay_seconds | default 0) $pod.drainSecondsMax 30 }}
      securityContext:
        {{- toYaml $pod.securityContext | nindent 8 }}
      {{- with $.Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      {{- with $pod.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- range $key, $value := pick $tier "nodeSelector" "tolerations" "affinity" }}
      {{- if $value }}{{ dict $key $value | toYaml | nindent 6 }}{{ end }}
      {{- end }}
      {{- if not $tier.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- $selector | nindent 20 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ $.Values.zones.label }}
          whenUnsatisfiable: {{ $.Values.zones.required | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels:
              {{- $selector | nindent 14 }}
      containers:
        - name: muster
          image: {{ printf "%s:%s" $.Values.image.repository ($.Values.image.tag | default $.Chart.AppVersion | toString) | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [serve]
          env:
            - name: MUSTER_CONFIG
              value: /etc/muster/config/muster.toml
            - name: MUSTER_NODE__ROLES
              value: {{ toJson $roles | squote }}
            - name: MUSTER_NODE__ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Kubernetes 1.35 and later copy topology.kubernetes.io/zone from the machine to the pod.
            - name: MUSTER_NODE__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ $.Values.zones.label }}']
            - name: MUSTER_CLUSTER__ADVERTISE
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            {{- with $pod.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: client, containerPort: 5222}
            - {name: client-tls, containerPort: 5223}
            {{- if $.Values.federation.enabled }}
            - {name: server, containerPort: 5269}
            {{- end }}
            - {name: web, containerPort: 5443}
            {{- if include "muster.adminServices" $ }}
            - {name: dashboard, containerPort: 8443}
            {{- end }}
            {{- if $.Values.tls.acme.enabled }}
            - {name: acme, containerPort: 5080}
            {{- end }}
            {{- if $.Values.components }}
            - {name: component, containerPort: 5347}
            {{- end }}
            {{- if $.Values.sites.enabled }}
            - {name: sites, containerPort: 7300}
            {{- end }}
            - {name: metrics, containerPort: 5280}
            - {name: health, containerPort: 5282}
            - {name: link, containerPort: 5270}
            - {name: gossip, containerPort: 5271, protocol: UDP}
          {{- if $pod.preStopSeconds }}
          lifecycle:
            preStop:
              sleep:
                seconds: {{ $pod.preStopSeconds }}
          {{- end }}
          startupProbe:
            httpGet: {path: /live, port: health}
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /live, port: health}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # A new pod is ready when its slots have arrived and all replicas are complete. A rolling upgrade waits for that.
          readinessProbe:
            httpGet: {path: /ready, port: health}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            {{- toYaml $tier.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster}
            {{- range list "config" "members" "link" ($.Values.tls.acme.enabled | ternary "" "tls") | compact }}
            - {name: {{ . }}, mountPath: /etc/muster/{{ . }}, readOnly: true}
            {{- end }}
            {{- range $index, $secret := keys $config.files | sortAlpha }}
            - {name: secret-{{ $index }}, mountPath: /etc/muster/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
            {{- range $index, $secret := $.Values.extraSecrets }}
            - {name: extra-{{ $index }}, mountPath: /etc/muster/extra/{{ $secret }}, readOnly: true}
            {{- end }}
            {{- if eq $.Values.upload.store "directory" }}
            - {name: files, mountPath: /srv/muster/files}
            {{- end }}
      # Mode 288 is 0440. Muster refuses a secret that all users can read.
      volumes:
        # The data directory has nothing that must outlive the pod.
        - name: data
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        - name: config
          configMap: {name: {{ $name }}}
        - name: members
          configMap: {name: {{ $name }}-members}
        {{- if not $.Values.tls.acme.enabled }}
        - name: tls
          secret: {secretName: {{ include "muster.tlsSecret" $ | quote }}, defaultMode: 288}
        {{- end }}
        - name: link
          secret: {secretName: {{ include "muster.linkSecret" $ | quote }}, defaultMode: 288}
        {{- range $index, $secret := keys $config.files | sortAlpha }}
        - name: secret-{{ $index }}
          secret:
            secretName: {{ $secret | quote }}
            defaultMode: 288
            items:
              {{- range get $config.files $secret }}
              - {key: {{ . | quote }}, path: {{ . | quote }}}
              {{- end }}
        {{- end }}
        {{- range $index, $secret := $.Values.extraSecrets }}
        - name: extra-{{ $index }}
          secret: {secretName: {{ $secret | quote }}, defaultMode: 288}
        {{- end }}
        {{- if eq $.Values.upload.store "directory" }}
        - name: files
          persistentVolumeClaim:
            claimName: {{ required "upload.existingClaim is empty. Name a claim that all pods can write." $.Values.upload.existingClaim | quote }}
        {{- end }}
{{- if $.Values.disruptionBudget.enabled }}
---
# One pod at a time: its sessions and rooms move to the others before the next pod stops.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "muster.metadata" (list $ $suffix) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
{{- end }}
{{- end }}
