# `helm test`: a ready node answers a client through the Service. A node is ready only with its cluster.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "muster.name" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "muster.jobSelector" . | nindent 4 }}
    {{- with merge dict .Values.jobs.labels .Values.commonLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    {{- merge (dict "helm.sh/hook" "test") .Values.jobs.annotations | toYaml | nindent 4 }}
spec:
  {{- include "muster.podBasics" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      image: {{ .Values.jobs.testImage | quote }}
      {{- include "muster.restrictions" . | nindent 6 }}
      resources:
        {{- toYaml .Values.jobs.resources | nindent 8 }}
      command:
        - bash
        - -ec
        - |
          exec 3<>/dev/tcp/{{ include "muster.name" . }}/5222
          {{- if .Values.service.proxyProtocolFrom }}
          echo 'A ready node accepts connections. It answers only the load balancer.'
          {{- else }}
          echo "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{{ .Values.domain }}' version='1.0'>" >&3
          while read -r -t 30 -d '>' tag <&3; do
            [[ $tag != '<starttls'* ]] || { echo 'A ready node serves {{ .Values.domain }}.'; exit; }
          done
          echo 'The node has not offered STARTTLS for {{ .Values.domain }}.'
          exit 1
          {{- end }}
