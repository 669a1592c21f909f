# Muster never calls the Kubernetes API.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "muster.metadata" (list . "") | nindent 2 }}
  {{- include "muster.nonEmpty" (list 2 .Values.serviceAccount) }}
automountServiceAccountToken: false
