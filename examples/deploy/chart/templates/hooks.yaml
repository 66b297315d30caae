{{- /* What happens before Helm changes any pod: refusals, a check in the new image, and removals.
       The last hook reports a migration that has failed after the rollout. */}}
{{- $name := .Release.Name }}
{{- $replicas := int .Values.replicas }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" $name) }}
{{- fail "the release's name becomes a host name: use at most 40 letters, digits and dashes, and begin with a letter" }}
{{- end }}
{{- $check := list "check" $replicas }}
{{- range .Values.workers }}
{{- $check = append $check (print "--certificate=" (.certificate | default "writer.pem")) }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $running := int .spec.replicas }}
{{- if and $.Release.IsInstall (ne $running $replicas) }}
{{- fail (printf "replicas: the StatefulSet %s has %d pods; install with that number, and resize afterwards" $name $running) }}
{{- end }}
{{- $hasNewImage := ne (first .spec.template.spec.containers).image $.Values.image }}
{{- $isRolling := ne (toString .status.currentRevision) (toString .status.updateRevision) }}
{{- if and (gt $running 0) (gt $replicas $running) (or $hasNewImage $isRolling) }}
{{- fail "replicas: add nodes only while all pods have the same image, so that a bad release cannot become a majority; finish or roll back the upgrade first" }}
{{- end }}
{{- $storage := include "txraft.claim" $.Values.storage | adler32sum }}
{{- if ne (dig "annotations" "checksum/storage" $storage .metadata) $storage }}
{{- fail (printf "storage: Kubernetes cannot change it in a StatefulSet. Enlarge the claims, run `kubectl delete statefulset %s --cascade=orphan`, which keeps the pods, and repeat this command" $name) }}
{{- end }}
{{- /* An unfinished rollout may be why a pod is down, and its repair must not be refused. */}}
{{- if and (not $isRolling) (ne (dig "annotations" "checksum/pods" "" .metadata) (include "txraft.checksum" $)) }}
{{- $check = append $check "--restarts" }}
{{- end }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-hooks
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback,post-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- include "txraft.files" . | nindent 2 }}
{{- $events := dict "check" "pre-install,pre-upgrade" "shrink" "pre-upgrade,pre-rollback" "verify" "post-upgrade" }}
{{- $jobs := list $check (list "shrink" $replicas) }}
{{- /* Held nodes never switch. */}}
{{- range $weight, $words := .Values.hold | default false | ternary $jobs (append $jobs (list "verify")) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ first $words }}
  annotations:
    helm.sh/hook: {{ get $events (first $words) }}
    helm.sh/hook-weight: {{ quote $weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ eq (first $words) "verify" | ternary 3600 600 }}
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      {{- include "txraft.job" (list $ (print $name "-hooks") $words) | nindent 6 }}
{{- end }}
