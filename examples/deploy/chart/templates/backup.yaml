{{- if (.Values.backup).schedule }}
{{- $name := print (include "txraft.name" .) "-backups" }}
{{- $cron := print (include "txraft.name" .) "-backup" }}
{{- /* The backups outlive the schedule and the release, whichever tool removes those. */}}
{{- $kept := dict "helm.sh/resource-policy" "keep" }}
{{- if eq (include "txraft.deployedWith" .) "argocd" }}
{{- $_ := set $kept "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
{{- end }}
{{- $claim := merge (dict "annotations" $kept) .Values.backup.storage -}}
apiVersion: v1
kind: PersistentVolumeClaim
{{ include "txraft.metadata" (list . $name "backup" $claim) }}
spec:
  {{- include "txraft.claim" .Values.backup.storage | nindent 2 }}
---
# An idle pod, in which `kubectl exec` lists, copies and restores backups. It also makes Kubernetes
# bind the volume before the first backup, for which `helm --wait` waits.
apiVersion: apps/v1
kind: Deployment
{{ include "txraft.metadata" (list . $name "backup") }}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    {{- include "txraft.podMetadata" (list . $name "backup" .Values.jobs) | nindent 4 }}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "txraft.backups" . | nindent 6 }}
          command: [sleep, infinity]
---
apiVersion: batch/v1
kind: CronJob
{{ include "txraft.metadata" (list . $cron "backup") }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      {{- include "txraft.labels" (list . "backup") | nindent 6 }}
      {{- include "txraft.annotations" (list .) | replace "\n" "\n      " }}
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600
      template:
        {{- include "txraft.podMetadata" (list . $cron "backup" .Values.jobs) | nindent 8 }}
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
{{- end }}

{{- /* A pod with the volume. It ends in its container, which still needs a command. */}}
{{- define "txraft.backups" -}}
{{ include "txraft.pod" (list .) }}
volumes:
  - {name: backups, persistentVolumeClaim: {claimName: {{ include "txraft.name" . }}-backups}}
  {{- include "txraft.tlsVolume" (list . false) | nindent 2 }}
  - {name: tmp, emptyDir: {}}
  {{- range .Values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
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
      {{- range .Values.extraVolumeMounts }}
      - {{ toJson . }}
      {{- end }}
{{- end }}
