{{/* Defaults are in the templates too, because --reuse-values ignores a new chart's values.yaml. */}}
{{- define "txraft.deployedWith" -}}
{{ .Values.deployedWith | default "helm" }}
{{- end }}

{{/* Not empty if this revision may make a new cluster: in an install, and in the repetition of one
     that has failed. Empty pods alone do not show that, because their data may have been lost.
     Under Argo CD and `helm template`, each deploy looks like an install. There `lookup` returns
     nothing, and not even an empty list. */}}
{{- define "txraft.bootstraps" -}}
{{- $name := include "txraft.name" . }}
{{- $seesCluster := lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
{{- if and $seesCluster (eq (include "txraft.deployedWith" .) "helm") }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and (dig "metadata" "annotations" "txraft/bootstrap" "" .) (not .status.readyReplicas) }}
{{- $created := .metadata.creationTimestamp }}
{{- /* An older ConfigMap is left from a release that was uninstalled. */}}
{{- $installed := lookup "v1" "ConfigMap" $.Release.Namespace (print $name "-installed") }}
{{- $hasSucceeded := ge (dig "metadata" "creationTimestamp" "" $installed) $created }}
{{- /* The install may have finished after Helm's timeout. A later claim then replaces a lost one. */}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $name "-0") }}
{{- $claimed := dig "metadata" "creationTimestamp" $created $claim | toDate "2006-01-02T15:04:05Z07:00" }}
{{- $isReplaced := $claimed.After (toDate "2006-01-02T15:04:05Z07:00" $created | dateModify "10s") }}
{{- if not (or $hasSucceeded $isReplaced) }}true{{ end }}
{{- end }}
{{- else }}true{{ end }}
{{- end }}
{{- end }}

{{/* A hook's metadata. The arguments are the root, its name, Helm's events, its weight, and
     optionally further annotations. Argo CD runs it before the other objects if the weight is
     negative, and after them if it is positive. */}}
{{- define "txraft.hook" -}}
{{- $ := first . }}
{{- $weight := index . 3 | toString }}
{{- $annotations := dict
  "helm.sh/hook" (index . 2)
  "helm.sh/hook-weight" $weight
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
  "helm.sh/hook-output-log-policy" "hook-failed"
}}
{{- if eq (include "txraft.deployedWith" $) "argocd" }}
{{- /* The other objects are in the wave of commonAnnotations. */}}
{{- $wave := dig "argocd.argoproj.io/sync-wave" "0" ($.Values.commonAnnotations | default dict) }}
{{- $annotations = dict
  "argocd.argoproj.io/hook" "Sync"
  "argocd.argoproj.io/sync-wave" (add (atoi $weight) (atoi (toString $wave)) | toString)
  "argocd.argoproj.io/hook-delete-policy" "BeforeHookCreation"
}}
{{- end }}
{{- $annotations = mergeOverwrite $annotations (index (append . dict) 4 | default dict) }}
{{- include "txraft.metadata" (list $ (index . 1) "job" (dict "annotations" $annotations)) }}
{{- end }}
