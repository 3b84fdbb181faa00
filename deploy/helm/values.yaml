# The images of `make images`, pushed to a registry that the cluster reaches.
image:
  registry: ""
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterDomain: cluster.local

# A Secret with token.key and metadata.login (USER:PASSWORD). If empty, the first install creates one.
# Set it when you deploy the output of `helm template` (Argo CD does): that has new secrets each time.
existingSecret: ""

# A Secret with tls.crt, tls.key and ca.crt turns on TLS for brokers and bookies. See ../README.md.
tlsSecret: ""

# required: no two pods of a kind share a node. preferred: they may, for small test clusters.
antiAffinity: required

# Only the cluster's own pods reach ZooKeeper and the data port of the bookies.
networkPolicy: true

# The listener `external`: broker N is reached at host:firstNodePort+N. Off while host is empty.
externalAccess:
  host: ""
  firstNodePort: 30650

# A Secret with a `token` of any role creates a PodMonitor for the Prometheus Operator.
podMonitor:
  tokenSecret: ""
  labels: {}

zookeeper:
  replicas: 3 # cannot be changed later
  storage: { size: 10Gi, className: "" }
  resources:
    requests: { cpu: 250m, memory: 1Gi }
    limits: { memory: 1Gi }
  nodeSelector: {}
  tolerations: []

bookie:
  replicas: 3 # decommission the highest bookies before you lower it
  storage: { size: 100Gi, className: "" }
  options: [] # such as --set=repair.rate_bytes=64MiB
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []

broker:
  replicas: 2
  options: []
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []
