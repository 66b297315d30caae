# Required: the cluster's name, as in its certificates.
cluster: ""
# Required: an image with txraft and your package. Give each release a tag of its own.
image: ""
# kv, coordination, sqlite, or a class of yours as package.module:ClassName.
machine: kv
# The number of voters: 1, 3, 5 or 7. The pod RELEASE-0 runs node1.
replicas: 3
# The Secret with authorities.pem, admin.pem, and node1.pem to nodeN.pem. Default: RELEASE-tls.
secret: ""
# Each node's volume. Without a class, it has the default one.
storage: {size: 10Gi, className: ""}
# A node derives its quota from the memory limit: 2Gi allow about 900 MiB of state. Without a
# request, Kubernetes reserves all of it.
resources:
  requests: {cpu: "1"}
  limits: {memory: 2Gi}
# Which node should lead, from 0 to 100, such as {node1: 100, node3: 0}. The others have 50.
priorities: {}
# Further keys of node.toml, such as {node: {forward: true}, timings: {election_timeout: 1}}.
# The files of the Secret are in /etc/raft-tls.
config: {}
# Start the nodes with --hold, for `raft skip`.
hold: false
# Variables for all containers, in the form of Kubernetes.
env: []
# For all pods: imagePullSecrets, nodeSelector, tolerations and priorityClassName.
# For the nodes: topologySpreadConstraints, and affinity, which by default requires a host for each.
pod: {}

backup:
  # Such as "0 3 * * *". Without a schedule, there are no backups.
  schedule: ""
  keep: 14
  storage: {size: 20Gi, className: ""}

# A Deployment for each entry, such as {mail: {worker: "shop.jobs:worker"}}. Optional keys are
# replicas (1), image, env, resources, certificate (writer.pem of the Secret), and
# terminationGracePeriodSeconds (35), which should be 10 above the worker's stop_seconds.
workers: {}
