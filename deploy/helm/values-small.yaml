# A test cluster for one node. It requests 0.5 cores, 1.25 GiB of memory and 7 GiB of disks.
# It is unavailable while its only ZooKeeper or broker restarts, and zookeeper.replicas cannot be changed later.
antiAffinity: preferred

zookeeper:
  replicas: 1
  storage: { size: 1Gi }
  resources:
    requests: { cpu: 100m, memory: 256Mi }

bookie:
  storage: { size: 2Gi }
  resources:
    requests: { cpu: 100m, memory: 256Mi }

broker:
  replicas: 1
  resources:
    requests: { cpu: 100m, memory: 256Mi }
