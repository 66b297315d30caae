# A daily backup of the cluster of kubernetes.yaml, in the same namespace. It needs the Secret
# raft-backup-tls; docs/howto/backup.md has the steps.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: raft-backups}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: raft-backup}
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
          containers:
            - name: backup
              image: registry.example/txraft:0.6.0
              workingDir: /backups
              # Old backups are removed only after a new one has passed its check, and by count, so
              # that the last ones stay however long backups fail.
              command:
                - sh
                - -ec
                - |
                  unset RAFT_CONFIG
                  new=$(date -u +%Y%m%dT%H%M%SZ).backup
                  rm -f *.new *.partial
                  raft backup $new.new
                  raft backup --verify $new.new
                  mv $new.new $new
                  ls -r *.backup | tail -n +$((KEEP + 1)) | xargs rm -f
              env:
                - {name: KEEP, value: "14"}
                - {name: RAFT_ENDPOINTS, value: "raft-0.raft:8001,raft-1.raft:8001,raft-2.raft:8001"}
                - {name: RAFT_CERTIFICATE, value: /etc/raft-tls/backup.pem}
              securityContext:
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tls, mountPath: /etc/raft-tls}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: raft-backups}}
            - {name: tls, secret: {secretName: raft-backup-tls, defaultMode: 0440}}
            - {name: tmp, emptyDir: {}}
