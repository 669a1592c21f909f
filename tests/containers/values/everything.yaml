# Most features at once, with generated secrets.
domainSettings:
  registration: true
  accounts:
    ldap: {urls: ["ldaps://ldap.example.org"], base: "dc=example,dc=org", bind_dn: cn=muster, password_file: /etc/muster/extra/ldap/password}
extraDomains: [{name: example.net, conference: rooms.example.net}]
edge: {replicas: 2, autoscaling: {enabled: true, load: 0.7}, nodeSelector: {tier: edge}, tolerations: [{key: edge, operator: Exists}]}
pod: {labels: {team: chat}, annotations: {owner: chat}, env: [{name: MUSTER_LOG__LEVEL, value: debug}], priorityClassName: high,
      extraVolumes: [{name: scratch, emptyDir: {}}], extraVolumeMounts: [{name: scratch, mountPath: /scratch}]}
commonLabels: {unit: sales}
serviceAccount: {annotations: {role: chat}}
backup: {enabled: true}
image: {pullSecrets: [registry], digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
zones: {required: true}
tls: {certManager: {issuer: letsencrypt}}
web: {host: web.example.org}
ingress: {enabled: true, className: nginx, proxies: [10.244.0.0/16]}
service: {proxyProtocolFrom: [10.0.0.0/24], loadBalancerSourceRanges: [192.0.2.0/24], ipFamilyPolicy: PreferDualStack, ipFamilies: [IPv6, IPv4]}
upload:
  store: s3
  s3: {bucketUrl: "https://s3.example.org/files", accessKey: AKIAEXAMPLE, secretKeySecret: {name: s3}}
calls: {servers: ["turn:turn.example.org:3478?transport=udp"]}
components:
  - {name: irc.chat.example.org, rights: {rosters: both, requests: {"http://jabber.org/protocol/pubsub": both}}}
  - {name: bot.chat.example.org, sharedSecret: {name: bot, key: secret}}
webhooks: [{name: shop, url: "https://shop.example.org/muster?a=1&b=2", events: [message], addresses: ["*"]}]
networkPolicy: {ingressFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress}}}]}
monitoring:
  serviceMonitor: {enabled: true, labels: {release: prometheus}}
  prometheusRule: {enabled: true}
  grafanaDashboard: {enabled: true}
extraSecrets: [analytics, ldap, moderation]
settings:
  upload: {account_bytes_max: 20000000000}
  federation: {dns: false}
  peer: [{name: other.example, address: "192.0.2.7:5269"}]
  filter: [{name: moderation, url: "https://shop.example.org/filter", secret_file: /etc/muster/extra/moderation/password}]
  block_list: [{name: xmppbl, service: xmppbl.org, node: muc_bans_sha256}]
  redis_stream:
    - {name: analytics, url: "rediss://redis.example.org:6379", password_file: /etc/muster/extra/analytics/password, events: [message], addresses: ["*"]}
