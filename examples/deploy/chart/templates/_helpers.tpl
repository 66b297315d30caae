{{/* Three addresses lead to the others. A list of all would restart each pod at a resize. */}}
{{- define "txraft.endpoints" -}}
{{- $name := include "txraft.name" . }}
{{- range until (min 3 .Values.replicas | int) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}.{{ $name }}:8001{{ end }}
{{- end }}

{{/* The file has no [[members]], so that no pod bootstraps a cluster by itself. */}}
{{- define "txraft.config" -}}
{{- $name := include "txraft.name" . }}
{{- $service := print $name ".@NAMESPACE@" }}
{{- $hosts := list $name $service (print $service ".svc") (print $service ".svc.cluster.local") (print "@POD@." $service) (print "@POD@." $service ".svc.cluster.local") }}
{{- $tables := mergeOverwrite (dict
  "node" (dict "id" "@ID@" "cluster" .Values.cluster "machine" .Values.machine "data_directory" "/var/lib/raft/data" "upgrades" "automatic")
  "listen" (dict "peers" "tcp:7001" "clients" "tcp:8001" "http" "tcp:9001")
  "advertise" (dict "peers" (print "@POD@." $name ":7001") "clients" (print "@POD@." $service ".svc:8001"))
  "tls" (dict "certificate" "/etc/raft-tls/@ID@.pem")
) (deepCopy (.Values.config | default dict)) }}
{{- $_ := set $tables.listen "http_hosts" (concat $hosts ($tables.listen.http_hosts | default list)) }}
{{- range $table, $keys := $tables }}
[{{ $table }}]
{{- range $key, $value := $keys }}
{{- /* toToml would write integers as floats, and --set gives a fraction as a string. */}}
{{ $key }} = {{ if has $table (list "timings" "limits") }}{{ toJson $value | trimAll "\"" }}{{ else }}{{ toJson $value }}{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "txraft.files" -}}
node.toml: |
  {{- include "txraft.config" . | trim | nindent 2 }}
cluster.py: |
  {{- .Files.Get "cluster.py" | trim | nindent 2 }}
{{- end }}

{{- define "txraft.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size }}}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* A key with its defaults, of which the given map replaces some. Null or "" removes an entry,
     and `enabled: false` the key. Helm drops a null in a parent chart before it arrives here. The
     arguments are the key and the two maps. */}}
{{- define "txraft.overridden" -}}
{{- $map := index . 1 }}
{{- range $key, $value := last . }}
{{- $map = or (kindIs "invalid" $value) (eq (toJson $value) `""`) | ternary (omit $map $key) (set $map $key $value) }}
{{- end }}
{{- if dig "enabled" true $map }}
{{ first . }}:
  {{- omit $map "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{/* What all pods have in common. The arguments are the root, and for a Job whether it is a hook. */}}
{{- define "txraft.pod" -}}
{{- $ := first . }}
{{- $account := $.Values.serviceAccount | default dict }}
{{- $name := $account.name }}
{{- if $account.create }}
{{- $name = has true (rest .) | ternary (print (include "txraft.name" $) "-hooks") ($name | default (include "txraft.name" $)) }}
{{- end -}}
automountServiceAccountToken: {{ $account.automount | default false }}
{{- with $name }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- /* Kubernetes copies the name to this deprecated key, and back if only the key above is removed.
       It is set even without a name, because the running release's chart may not have had it.
       A Job never changes, and must have no empty value: see txraft.job. */}}
{{- if or $name (not (rest .)) }}
serviceAccount: {{ $name | default "" | quote }}
{{- end }}
{{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") "fsGroup" 10001 "fsGroupChangePolicy" "OnRootMismatch" }}
{{- include "txraft.overridden" (list "securityContext" $context $.Values.podSecurityContext) }}
{{- with omit ($.Values.pod | default dict) "affinity" "topologySpreadConstraints" }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* A container's image and security context. The arguments are the root and the image. */}}
{{- define "txraft.image" -}}
image: {{ last . | quote }}
{{- $context := dict "readOnlyRootFilesystem" true "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) }}
{{- include "txraft.overridden" (list "securityContext" $context (first .).Values.securityContext) }}
{{- end }}

{{/* A container in which `raft` commands run as an admin. It ends in the list of variables. */}}
{{- define "txraft.container" -}}
{{ include "txraft.image" (list . .Values.image) }}
env:
  - {name: RAFT_ENDPOINTS, value: {{ include "txraft.endpoints" . | quote }}}
  - {name: RAFT_CERTIFICATE, value: /etc/raft-tls/admin.pem}
  {{- if (.Values.tls).secretPrefix }}
  - {name: RAFT_KEY, value: /etc/raft-tls/admin.key}
  {{- end }}
  {{- with dig "encryption" "key_file" "" (.Values.config | default dict) }}
  - {name: RAFT_ENCRYPTION_KEYS, value: {{ quote . }}}
  {{- end }}
  {{- with dig "encryption" "key_command" list (.Values.config | default dict) }}
  {{- $words := list }}
  {{- range . }}{{ $words = append $words (replace "'" "'\\''" . | squote) }}{{ end }}
  - {name: RAFT_ENCRYPTION_COMMAND, value: {{ join " " $words | quote }}}
  {{- end }}
  {{- range .Values.env }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* Such a container for cluster.py. */}}
{{- define "txraft.script" -}}
workingDir: /tmp
{{ include "txraft.container" . }}
  - {name: RAFT_RELEASE, value: {{ include "txraft.name" . | quote }}}
  {{- with (.Values.tls).secretPrefix }}
  - {name: RAFT_SECRET_PREFIX, value: {{ quote . }}}
  {{- end }}
  - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
{{- end }}

{{/* The pod of a Job. The arguments are the root, and a map with the words for cluster.py, and
     optionally isHook, its weight, and hasExtraVolumes. It has no empty strings. The server drops
     them, so each `kubectl apply` would send a patch, which fails if the Job has just ended. */}}
{{- define "txraft.job" -}}
{{- $ := first . }}
{{- $job := last . }}
{{- $name := include "txraft.name" $ }}
{{- $isHook := $job.isHook | default false }}
{{- /* The account, and the Secrets of `env`, may come from a parent chart, and so after this hook. */}}
{{- if and $isHook (lt (int $job.weight) 0) (eq (toString $.Values.checkValues) "false") }}
{{- $values := deepCopy $.Values }}
{{- $_ := unset ($values.serviceAccount | default dict) "name" }}
{{- $literal := list }}
{{- range $values.env }}{{ if not .valueFrom }}{{ $literal = append $literal . }}{{ end }}{{ end }}
{{- $_ := set $values "env" $literal }}
{{- $ = dict "Values" $values "Release" $.Release "Chart" $.Chart }}
{{- end -}}
{{ include "txraft.podMetadata" (list $ (print $name ($isHook | ternary "-hooks" "-members")) "job" $.Values.jobs) }}
spec:
  restartPolicy: Never
  # As process 1, the script ignores SIGTERM. It must not work on beside the next deploy's Job.
  terminationGracePeriodSeconds: 1
  {{- include "txraft.pod" (list $ $isHook) | nindent 2 }}
  containers:
    - name: raft
      command: [python, /etc/raft/cluster.py]
      args: {{ $job.words | toStrings | toJson }}
      {{- include "txraft.script" $ | nindent 6 }}
        - {name: RAFT_CONFIG}
      {{- include "txraft.smallRequests" $ | nindent 6 }}
      volumeMounts:
        - {name: config, mountPath: /etc/raft}
        - {name: tls, mountPath: /etc/raft-tls}
        - {name: tmp, mountPath: /tmp}
        {{- range and $job.hasExtraVolumes $.Values.extraVolumeMounts | default list }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - {name: config, configMap: {name: {{ $name }}{{ if $isHook }}-hooks{{ end }}}}
    {{- /* A hook reports a missing Secret instead of waiting for it. */}}
    {{- include "txraft.tlsVolume" (list $ $isHook) | nindent 4 }}
    - {name: tmp, emptyDir: {}}
    {{- range and $job.hasExtraVolumes $.Values.extraVolumes | default list }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/* A namespace with a quota admits no pod without resources. */}}
{{- define "txraft.smallRequests" -}}
resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {{ .Values.resources.limits | default dict | toJson }}}
{{- end }}

{{/* It changes if the pods of the nodes are replaced. */}}
{{- define "txraft.checksum" -}}
{{ include "txraft.node" . | sha256sum | trunc 16 }}
{{- end }}
