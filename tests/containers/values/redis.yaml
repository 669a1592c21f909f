# Redis with sentinels for everything, and certificates by ACME.
storage:
  kind: redis
  redis: {addresses: ["sentinel-0:26379", "sentinel-1:26379"], topology: sentinel, passwordSecret: {name: redis}}
tls: {acme: {enabled: true, email: admin@example.org}}
upload: {store: directory, existingClaim: files}
web: {host: web.example.org}
disruptionBudget: {enabled: false}
networkPolicy: {enabled: false}
