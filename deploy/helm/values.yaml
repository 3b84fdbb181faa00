# The images built by `make images`. Push them to a registry that the cluster can reach.
image:
  registry: ""
  name: magnetar
  zookeeperName: magnetar-zookeeper
  tag: "" # if empty, the chart's appVersion, so that an upgrade of the chart replaces the pods
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterDomain: cluster.local

# Lets one revision of the release stop the pods of a kind although some are not ready, as in { bookie: 7 }.
repair: {}

# The address that brokers and bookies listen on. "::" is for IPv6 and dual-stack clusters.
listenHost: 0.0.0.0

# The user id of the pods and group id of their volumes. `auto` leaves both to the platform, as OpenShift requires.
runAsUser: 1000

# The superuser's role. Choose another name if your identity provider gives people a role `admin`.
superuser: admin

# A Secret with token.key, metadata.login (USER:PASSWORD) and, for access keys, secrets.key.
# If empty, the first install creates one.
# Set it when you deploy the output of `helm template` (as Argo CD does), which generates new secrets each time.
existingSecret: ""

# A Secret with tls.crt, tls.key and ca.crt turns on TLS for brokers and bookies. See ../kubernetes.md.
tlsSecret: ""

# required: no two pods of a kind share a node. preferred: they may, as in values-small.yaml.
antiAffinity: required

# AlwaysAllow lets a node drain evict pods that are not ready. With IfHealthyBudget, two such pods of a kind block it.
unhealthyPodEvictionPolicy: AlwaysAllow

# The Service in front of all brokers. It has the client port, the HTTP port, and the protocols that are on.
service:
  type: "" # ClusterIP, NodePort or LoadBalancer; if empty, it is left to Kubernetes, whose default is ClusterIP
  annotations: {}
  loadBalancerSourceRanges: [] # only for the type LoadBalancer

# An Ingress for the brokers' HTTP port, which has the console and the REST API. Off while host is empty.
ingress:
  host: ""
  className: ""
  annotations: {}
  tlsSecret: "" # a Secret with the certificate for host

# Only the cluster's own pods reach ZooKeeper and the data port of the bookies.
networkPolicy: true

# The port for Pulsar's clients inside the cluster, such as 6655. Off while it is 0.
pulsarPort: 0
# The same for Kafka's clients, such as 9092.
kafkaPort: 0
# The same for RabbitMQ's clients, such as 5672.
amqpPort: 0
# The same for MQTT clients, such as 1883.
mqttPort: 0
# The same for RocketMQ's clients, such as 8081.
rocketmqPort: 0

# The listener `external`: broker N is reached at host:firstNodePort+N. Off while host is empty.
externalAccess:
  host: ""
  firstNodePort: 30650
  # Turns on all five protocols above, by default on their usual ports, and offers them to clients outside.
  # Without a host, that is on 127.0.0.1, with the commands that `helm get notes` prints. With one, broker N has the node
  # port firstNodePort+N plus 100 for Pulsar, 200 for Kafka, 300 for AMQP, 400 for MQTT and 500 for RocketMQ.
  protocols: false

# Where brokers offload ledgers to: a bucket, or a volume that they all mount. Off while url and existingClaim are empty.
objectStore:
  url: "" # s3://BUCKET/PREFIX
  endpoint: "" # of a server other than AWS; for a private authority, set AWS_CA_BUNDLE in broker.env
  region: ""
  credentialsSecret: "" # a Secret whose key `credentials` is a file like ~/.aws/credentials; if empty, the AWS role is used
  existingClaim: "" # instead of url: a PersistentVolumeClaim with the access mode ReadWriteMany
# The same for backups, which by default go to objectStore.
backupStore: { url: "", endpoint: "", region: "", credentialsSecret: "", existingClaim: "" }

# Runs `magnetar restore` from that store in a job, for a new release with broker.replicas=0.
restore:
  enabled: false
  backup: "" # the id of a backup; if empty, the newest
  options: [] # such as --peers=drop

# The brokers' service account, for an AWS role. With annotations, such as eks.amazonaws.com/role-arn, the chart creates it,
# by default as RELEASE-broker. A name alone selects an existing one.
brokerServiceAccount:
  name: ""
  annotations: {}

# A Secret with a `token` of the role `prometheus` creates a PodMonitor for the Prometheus Operator.
podMonitor:
  tokenSecret: ""
  labels: {}

# In zookeeper, bookie and broker, these values use Kubernetes syntax and are added to the chart's own:
#   env: [{ name: SSL_CERT_FILE, value: /authority/ca.crt }]
#   volumes: [{ name: authority, configMap: { name: company-authority } }]
#   volumeMounts: [{ name: authority, mountPath: /authority }]
#   topologySpreadConstraints: # labelSelector defaults to the pods of the same kind
#     - { topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule }
#   podLabels: { team: data } # they cannot replace the chart's labels
# The probes take these fields, shown with their defaults:
#   startupProbe: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 360 }
#   livenessProbe: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 12 }
# To change `storage` later, see ../kubernetes.md.
zookeeper:
  replicas: 3 # cannot be changed later
  storage: { size: 10Gi, className: "" }
  resources:
    requests: { cpu: 250m, memory: 1Gi }
    limits: { memory: 1Gi }
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  startupProbe: {}
  livenessProbe: {}
  env: []
  volumes: []
  volumeMounts: []

bookie:
  replicas: 3 # decommission the highest-numbered bookies before you lower it
  storage: { size: 100Gi, className: "" }
  options: [] # such as --set=repair.rate_bytes=64MiB
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  startupProbe: {}
  livenessProbe: {}
  env: []
  volumes: []
  volumeMounts: []

broker:
  replicas: 2
  keepScale: false # if true, an upgrade keeps the running number of brokers, unless that or `replicas` is 0
  options: []
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  startupProbe: {}
  livenessProbe: {}
  env: []
  volumes: []
  volumeMounts: []
