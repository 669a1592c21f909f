# The values from which `k8s/generate` renders manifests.yaml and muster.toml. Plain manifests cannot generate secrets.
domain: example.org
image: {repository: muster}
existingSecret: muster-secrets
existingLinkSecret: muster-link
tls: {existingSecret: muster-tls}
storage:
  kind: redis
  redis: {addresses: ["redis:6379"]}
jobs: {applySettings: false}
