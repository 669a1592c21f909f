# Redis, with archives in the bundled PostgreSQL.
storage:
  kind: redis
  redis: {addresses: ["redis:6379"], passwordSecret: {key: ""}, tls: true, caSecret: {name: redis-ca}, archives: postgres}
