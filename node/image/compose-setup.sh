#!/bin/bash
# Generates the secrets and certificates that the volumes of compose.yaml lack. Usage: compose-setup.sh DOMAIN
set -euo pipefail
domain=$1
umask 077
cd /secrets

secret() { # FILE
  [ -s "$1" ] || openssl rand -hex 32 >"$1"
}

# Each certificate has its own certificate authority, whose key is discarded. It is replaced if it lacks a name or expires within 30 days.
certificate() { # DIRECTORY DAYS NAME...
  local directory=$1 names new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days "$2")
  names=$(printf ',DNS:%s' "${@:3}")
  openssl verify -CAfile "$directory/ca.crt" -verify_hostname "$3" -attime $(($(date +%s) + 30 * 86400)) "$directory/tls.crt" \
    >/dev/null 2>&1 && return
  mkdir -p "$directory"
  "${new[@]}" -subj "/CN=Muster compose CA" -addext keyUsage=critical,keyCertSign -keyout /tmp/ca.key -out "$directory/ca.crt"
  "${new[@]}" -subj "/CN=${3:0:64}" -addext "subjectAltName=${names:1}" -addext basicConstraints=critical,CA:FALSE \
    -addext extendedKeyUsage=serverAuth,clientAuth -CA "$directory/ca.crt" -CAkey /tmp/ca.key \
    -keyout "$directory/tls.key" -out "$directory/tls.crt"
  rm /tmp/ca.key
}

mkdir -p postgres/secret
secret node/cluster-key
secret postgres/secret/password
certificate node/clients 820 "$domain" {conference,pubsub,upload}."$domain"
certificate node/link 3650 muster
certificate postgres/tls 3650 postgres
cp postgres/secret/password node/postgres-password
cp postgres/tls/ca.crt node/postgres-ca.crt
chown -R 10001:10001 node
chown -R 999:999 postgres
chown 10001:10001 /files
chown 999:999 /var/lib/postgresql/data
