# Patroni on ${NAME}. It runs PostgreSQL, and promotes the standby with the newest data when the primary is lost.
scope: muster
name: ${NAME}

restapi:
  listen: ${ADDRESS}:8008
  connect_address: ${ADDRESS}:8008
  cafile: /etc/patroni/ca.crt
  certfile: /etc/patroni/node.crt
  keyfile: /etc/patroni/node.key
  # Changes need a certificate of the site and the address of a database machine.
  verify_client: optional
  allowlist_include_members: true

ctl:
  cacert: /etc/patroni/ca.crt
  certfile: /etc/patroni/node.crt
  keyfile: /etc/patroni/node.key

etcd3:
  protocol: https
  hosts: ${DB1}:2379,${DB2}:2379,${DB3}:2379
  cacert: /etc/patroni/ca.crt
  cert: /etc/patroni/node.crt
  key: /etc/patroni/node.key

# This section applies to the first start only. Later, use `patronictl edit-config`.
bootstrap:
  dcs:
    # A standby is promoted this many seconds after the last sign of the primary. Patroni allows no less than 20.
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    # Each commit waits for the faster of the two standbys, so a lost standby delays nothing.
    # Without a standby, writes wait: they are never acknowledged with one copy.
    synchronous_mode: quorum
    synchronous_node_count: 1
    synchronous_mode_strict: true
    # The primary continues without etcd while it reaches all standbys.
    failsafe_mode: true
    postgresql:
      use_pg_rewind: true
      parameters:
        max_connections: 200
        # A lost standby leaves the quorum after this time.
        wal_sender_timeout: 5s
        wal_receiver_timeout: 5s
        # A lost node must not keep the locks of its open transaction.
        idle_in_transaction_session_timeout: 5s
        tcp_keepalives_idle: 10
        tcp_keepalives_interval: 2
        tcp_keepalives_count: 3
        wal_keep_size: 1GB
  initdb:
    - encoding: UTF8
    - locale: C
    - data-checksums
  post_bootstrap: /etc/patroni/create-databases

postgresql:
  listen: ${ADDRESS}:5432
  connect_address: ${ADDRESS}:5432
  use_unix_socket: true
  bin_dir: /usr/lib/postgresql/${POSTGRES_VERSION}/bin
  data_dir: /var/lib/postgresql/muster
  pgpass: /var/lib/postgresql/muster.pgpass
  basebackup:
    - checkpoint: fast
  authentication:
    superuser:
      username: postgres
      password: "${POSTGRES_PASSWORD}"
      sslmode: verify-ca
      sslrootcert: /etc/patroni/ca.crt
    replication:
      username: replicator
      password: "${REPLICATION_PASSWORD}"
      sslmode: verify-ca
      sslrootcert: /etc/patroni/ca.crt
  parameters:
    unix_socket_directories: /var/run/postgresql
    ssl: "on"
    ssl_cert_file: /etc/patroni/node.crt
    ssl_key_file: /etc/patroni/node.key
  pg_hba:
    - local all postgres peer
    - hostssl all all ${PRIVATE_NETWORK} scram-sha-256
    - hostssl replication replicator ${PRIVATE_NETWORK} scram-sha-256
