#!/bin/bash
# Starts PostgreSQL for Muster in a Debian-based image, as its user. The chart and compose.yaml both use this script.
# The role muster is no superuser. It logs in with its password, and only over TLS.
set -eu
PATH=$PATH:`echo /usr/lib/postgresql/*/bin`
data=/var/lib/postgresql/data/muster
if [ ! -d $data ]; then
  # The directory gets its name when it is complete, so an interrupted start leaves no half database.
  rm -rf $data.new
  initdb --pgdata=$data.new --username=postgres --encoding=UTF8 --locale=C --data-checksums --auth=reject
  printf '%s\n' 'local all all trust' 'hostssl muster muster all scram-sha-256' >$data.new/pg_hba.conf
  password=`sed "s/'/''/g" /etc/postgres/secret/password`
  printf '%s\n' "CREATE ROLE muster LOGIN PASSWORD '$password'" 'CREATE DATABASE muster OWNER muster' |
    postgres --single -D $data.new -c exit_on_error=on postgres >/dev/null
  mv $data.new $data
fi
# Kubernetes can add permissions to a volume, which PostgreSQL refuses.
chmod 700 $data
exec postgres -D $data -c 'listen_addresses=*' -c max_connections=300 \
  -c ssl=on -c ssl_cert_file=/etc/postgres/tls/tls.crt -c ssl_key_file=/etc/postgres/tls/tls.key
