{{- if (.Values.backup).schedule }}
{{- $name := print .Release.Name "-backups" -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- include "txraft.claim" .Values.backup.storage | nindent 2 }}
---
# An idle pod, in which `kubectl exec` lists, copies and restores backups. It also makes Kubernetes
# bind the volume before the first backup, for which `helm --wait` waits.
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}}}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "txraft.backups" . | nindent 6 }}
          command: [sleep, infinity]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: {{ .Release.Name }}-backup}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600
      template:
        spec:
          restartPolicy: Never
          # The volume is attached to one host at a time.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - labelSelector: {matchLabels: {app: {{ $name }}}}
                  topologyKey: kubernetes.io/hostname
          {{- include "txraft.backups" . | nindent 10 }}
              # Old backups are removed only after a new one has passed its check, and by count, so
              # that the last ones stay however long backups fail. Files with other names stay too.
              command:
                - sh
                - -ec
                - |
                  new=$(date -u +%Y%m%dT%H%M%SZ).backup
                  rm -f *.new *.partial
                  raft backup $new.new
                  raft backup --verify $new.new
                  mv $new.new $new
                  ls -r [0-9]*Z.backup | tail -n +$((KEEP + 1)) | xargs rm -f
{{- end }}

{{- /* A pod with the volume. It ends in its container, which still needs a command. */}}
{{- define "txraft.backups" -}}
{{ include "txraft.pod" . }}
volumes:
  - {name: backups, persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}}
  - {name: tls, secret: {secretName: {{ include "txraft.secret" . | quote }}, defaultMode: 0440}}
  - {name: tmp, emptyDir: {}}
containers:
  - name: backup
    workingDir: /backups
    {{- include "txraft.container" . | nindent 4 }}
      - {name: RAFT_CONFIG, value: ""}
      - {name: KEEP, value: {{ int .Values.backup.keep | quote }}}
    {{- include "txraft.smallRequests" . | nindent 4 }}
    volumeMounts:
      - {name: backups, mountPath: /backups}
      - {name: tls, mountPath: /etc/raft-tls}
      - {name: tmp, mountPath: /tmp}
{{- end }}
