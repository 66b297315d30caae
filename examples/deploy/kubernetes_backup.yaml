# Generated from the Helm chart, for any namespace. Put your image into each `image` of your copy,
# and make the Secret raft-tls as docs/howto/kubernetes.md shows.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raft-backups
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: raft
    app.kubernetes.io/name: txraft
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
# An idle pod, in which `kubectl exec` lists, copies and restores backups. It also makes Kubernetes
# bind the volume before the first backup, for which `helm --wait` waits.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: raft-backups
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: raft
    app.kubernetes.io/name: txraft
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: raft-backups}}
  template:
    metadata:
      labels:
        app: raft-backups
        app.kubernetes.io/component: backup
        app.kubernetes.io/instance: raft
        app.kubernetes.io/name: txraft
    spec:
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      serviceAccount: ""
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      volumes:
        - {name: backups, persistentVolumeClaim: {claimName: raft-backups}}
        - {name: tls, secret: {secretName: "raft-tls", defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
      containers:
        - name: backup
          workingDir: /backups
          image: "registry.example/txraft:0.13.0"
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          env:
            - {name: RAFT_ENDPOINTS, value: "raft-0.raft:8001,raft-1.raft:8001,raft-2.raft:8001"}
            - {name: RAFT_CERTIFICATE, value: /etc/raft-tls/admin.pem}
            - {name: RAFT_CONFIG, value: ""}
            - {name: KEEP, value: "14"}
          resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {"memory":"2Gi"}}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: tls, mountPath: /etc/raft-tls}
            - {name: tmp, mountPath: /tmp}
          command: [sleep, infinity]
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raft-backup
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: raft
    app.kubernetes.io/name: txraft
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        app.kubernetes.io/component: backup
        app.kubernetes.io/instance: raft
        app.kubernetes.io/name: txraft
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app: raft-backup
            app.kubernetes.io/component: backup
            app.kubernetes.io/instance: raft
            app.kubernetes.io/name: txraft
        spec:
          restartPolicy: Never
          # The volume is attached to one host at a time.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - labelSelector: {matchLabels: {app: raft-backups}}
                  topologyKey: kubernetes.io/hostname
          automountServiceAccountToken: false
          serviceAccount: ""
          securityContext:
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            runAsNonRoot: true
            seccompProfile:
              type: RuntimeDefault
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: raft-backups}}
            - {name: tls, secret: {secretName: "raft-tls", defaultMode: 0440}}
            - {name: tmp, emptyDir: {}}
          containers:
            - name: backup
              workingDir: /backups
              image: "registry.example/txraft:0.13.0"
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              env:
                - {name: RAFT_ENDPOINTS, value: "raft-0.raft:8001,raft-1.raft:8001,raft-2.raft:8001"}
                - {name: RAFT_CERTIFICATE, value: /etc/raft-tls/admin.pem}
                - {name: RAFT_CONFIG, value: ""}
                - {name: KEEP, value: "14"}
              resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {"memory":"2Gi"}}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tls, mountPath: /etc/raft-tls}
                - {name: tmp, mountPath: /tmp}
              # Old backups are removed only after a new one has passed its check, and by count, so
              # that the last ones stay however long backups fail. Files with other names stay too.
              # A backup that lacks data gets "-faulty" into its name, and the newest backup without
              # that mark always stays.
              command:
                - sh
                - -ec
                - |
                  new=$(date -u +%Y%m%dT%H%M%SZ)
                  rm -f *.new *.partial
                  raft backup $new.new
                  said=$(raft backup --verify $new.new)
                  echo "$said"
                  case "$said" in *"marked as faulty"*) mark=-faulty;; *) mark=;; esac
                  mv $new.new $new$mark.backup
                  whole=$(ls | grep -x "[0-9T]*Z.backup" | tail -n 1)
                  ls -r | grep -xE "[0-9T]+Z(-faulty)?.backup" | tail -n +$((KEEP + 1)) |
                    grep -vx "$whole" | xargs rm -f
