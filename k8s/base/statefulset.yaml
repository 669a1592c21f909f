# Pods start together: each finds the others by the headless service, and is ready when it is a member of the view.
# An ordinal is a node's name for ever, so its slots wait for it (or move when it is permanently gone).
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: muster
spec:
  serviceName: muster-peers
  replicas: 3
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: muster
  template:
    metadata:
      labels:
        app.kubernetes.io/name: muster
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "5280"
        prometheus.io/path: /metrics
    spec:
      serviceAccountName: muster
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The sum of preStop below, node.drain_seconds_max (60), and 25 s to leave the view.
      terminationGracePeriodSeconds: 105
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: muster
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: muster
      containers:
        - name: muster
          image: muster:0.1.0
          args: ["serve", "--config", "/etc/muster/config/muster.toml"]
          env:
            - name: MUSTER_CONFIG
              value: /etc/muster/config/muster.toml
            - name: MUSTER_NODE__ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Kubernetes 1.35 and later copy this label from the machine to the pod. Without it every pod is in the zone "default".
            - name: MUSTER_NODE__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: MUSTER_CLUSTER__ADVERTISE
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
          ports:
            - name: client
              containerPort: 5222
            - name: client-tls
              containerPort: 5223
            - name: http
              containerPort: 5280
            - name: health
              containerPort: 5282
            - name: link
              containerPort: 5270
            - name: gossip
              containerPort: 5271
              protocol: UDP
          # A load balancer needs some seconds to notice that a pod is about to go. Until then the pod serves and is ready.
          lifecycle:
            preStop:
              sleep:
                seconds: 15
          startupProbe:
            httpGet:
              path: /live
              port: health
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /live
              port: health
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # A new pod is ready when its slots have come and no node lacks second copies, so a rolling upgrade waits for that.
          readinessProbe:
            httpGet:
              path: /ready
              port: health
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: config
              mountPath: /etc/muster/config
              readOnly: true
            - name: tls
              mountPath: /etc/muster/tls
              readOnly: true
            - name: link
              mountPath: /etc/muster/link
              readOnly: true
            - name: secrets
              mountPath: /etc/muster/secrets
              readOnly: true
            - name: data
              mountPath: /var/lib/muster
      volumes:
        - name: config
          configMap:
            name: muster
        # For clients: a certificate for the domain and conference.<domain>, such as one of cert-manager.
        - name: tls
          secret:
            secretName: muster-tls
            defaultMode: 0440
        # For links: ca.crt, tls.crt, tls.key. The certificate names the cluster (cluster.name), so it is valid for any number of pods.
        - name: link
          secret:
            secretName: muster-link
            defaultMode: 0440
        # cluster-key (32 bytes or more) and redis-password.
        - name: secrets
          secret:
            secretName: muster-secrets
            defaultMode: 0440
        # The token of the admin API, and whether another pod has replaced this one: nothing that must outlive the pod.
        - name: data
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
