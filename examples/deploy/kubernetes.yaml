# Three nodes with TLS, in any namespace. docs/howto/deploy.md has the steps: this file needs an
# image from Containerfile, named below, and the Secret raft-tls.
#
# After the first start, remove [[members]]. Changing `replicas` alone adds and removes no member.
apiVersion: v1
kind: ConfigMap
metadata: {name: raft}
data:
  node.toml: |
    [node]
    id = "@ID@"
    cluster = "orders"
    data_directory = "/var/lib/raft/data"
    upgrades = "manual"
    [listen]
    peers = "tcp:7001"
    clients = "tcp:8001"
    http = "tcp:9001"
    # Probes and monitors that ask a pod at its IP address need no entry.
    http_hosts = [
      "raft", "raft.@NAMESPACE@", "raft.@NAMESPACE@.svc", "raft.@NAMESPACE@.svc.cluster.local",
      "@POD@.raft.@NAMESPACE@", "@POD@.raft.@NAMESPACE@.svc.cluster.local",
    ]
    # Clients are sent to the leader's address, which must resolve in their namespace too.
    [advertise]
    peers = "@POD@.raft:7001"
    clients = "@POD@.raft.@NAMESPACE@.svc:8001"
    [tls]
    certificate = "/etc/raft-tls/@ID@.pem"
    [[members]]
    id = "node1"
    peers = "raft-0.raft:7001"
    clients = "raft-0.raft.@NAMESPACE@.svc:8001"
    [[members]]
    id = "node2"
    peers = "raft-1.raft:7001"
    clients = "raft-1.raft.@NAMESPACE@.svc:8001"
    [[members]]
    id = "node3"
    peers = "raft-2.raft:7001"
    clients = "raft-2.raft.@NAMESPACE@.svc:8001"
---
apiVersion: v1
kind: Service
metadata: {name: raft}
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: raft}
  ports:
    - {name: peers, port: 7001}
    - {name: clients, port: 8001}
    - {name: https, port: 9001}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: raft}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: raft}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: raft}
spec:
  serviceName: raft
  replicas: 3
  # All founders must run at the same time. Updates still go pod by pod.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: raft}}
  template:
    metadata: {labels: {app: raft}}
    spec:
      terminationGracePeriodSeconds: 20
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector: {matchLabels: {app: raft}}
              topologyKey: kubernetes.io/hostname
      containers:
        - name: raft
          image: registry.example/txraft:0.6.0
          command:
            - sh
            - -ec
            - |
              umask 077
              sed -e "s/@POD@/$POD/g; s/@NAMESPACE@/${NAMESPACE:-default}/g" \
                  -e "s/@ID@/node$((${POD##*-} + 1))/g" /etc/raft/node.toml > "$RAFT_CONFIG"
              exec twistd -n --pidfile= raft --config "$RAFT_CONFIG"
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: RAFT_CONFIG, value: /tmp/node.toml}
          ports:
            - {name: https, containerPort: 9001}
          # A node answers after it has read its log and its snapshot.
          startupProbe:
            httpGet: {path: /health/live, port: https, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /health/live, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: https, scheme: HTTPS}
            periodSeconds: 2
          resources:
            # The node derives its quota from this limit: 2Gi allow about 900 MiB of state.
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raft}
            - {name: config, mountPath: /etc/raft}
            - {name: tls, mountPath: /etc/raft-tls}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: config, configMap: {name: raft}}
        - {name: tls, secret: {secretName: raft-tls, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
