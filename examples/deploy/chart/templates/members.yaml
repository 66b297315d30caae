{{- /* This is no hook: with --wait, Helm would run it only after the new pods have become ready. */}}
{{- $words := list "grow" .Values.replicas }}
{{- if not (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- $words = append $words "--bootstrap" }}
{{- end }}
{{- $pod := include "txraft.job" (list . .Release.Name $words) -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A Job cannot change, and each upgrade must run it again. */}}
  name: {{ .Release.Name }}-members-{{ print .Release.Revision $pod | sha256sum | trunc 6 }}
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 86400
  template:
    metadata: {labels: {app: {{ .Release.Name }}-members}}
    spec:
      {{- $pod | nindent 6 }}
