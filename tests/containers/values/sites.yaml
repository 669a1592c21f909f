# One of several sites.
sites:
  enabled: true
  authSecret: {name: all-sites}
  service: {port: 7443, loadBalancerSourceRanges: [203.0.113.0/24]}
networkPolicy:
  sitesFrom: [{ipBlock: {cidr: 203.0.113.0/24}}]
settings:
  sites: {backlog_seconds_max: 1209600}
