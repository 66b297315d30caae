{{- define "txraft.secret" -}}
{{ .Values.secret | default (print .Release.Name "-tls") }}
{{- end }}

{{/* Three addresses lead to the others. A list of all would restart each pod at a resize. */}}
{{- define "txraft.endpoints" -}}
{{- range until (min 3 .Values.replicas | int) }}{{ if . }},{{ end }}{{ $.Release.Name }}-{{ . }}.{{ $.Release.Name }}:8001{{ end }}
{{- end }}

{{/* The file has no [[members]], so that no pod bootstraps a cluster by itself. */}}
{{- define "txraft.config" -}}
{{- $name := .Release.Name }}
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

{{/* What all pods have in common. */}}
{{- define "txraft.pod" -}}
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
{{- with omit (.Values.pod | default dict) "affinity" "topologySpreadConstraints" }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "txraft.restricted" -}}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A container in which `raft` commands run as an admin. It ends in the list of variables. */}}
{{- define "txraft.container" -}}
image: {{ quote .Values.image }}
{{ include "txraft.restricted" . }}
env:
  - {name: RAFT_ENDPOINTS, value: {{ include "txraft.endpoints" . | quote }}}
  - {name: RAFT_CERTIFICATE, value: /etc/raft-tls/admin.pem}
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
  - {name: RAFT_RELEASE, value: {{ quote .Release.Name }}}
  - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
{{- end }}

{{/* The pod of a Job. The arguments are the root, a ConfigMap, and the words for cluster.py. */}}
{{- define "txraft.job" -}}
{{- $ := first . -}}
restartPolicy: Never
{{ include "txraft.pod" $ }}
containers:
  - name: raft
    command: [python, /etc/raft/cluster.py]
    args: {{ last . | toStrings | toJson }}
    {{- include "txraft.script" $ | nindent 4 }}
      - {name: RAFT_CONFIG, value: ""}
    {{- include "txraft.smallRequests" $ | nindent 4 }}
    volumeMounts:
      - {name: config, mountPath: /etc/raft}
      - {name: tls, mountPath: /etc/raft-tls}
      - {name: tmp, mountPath: /tmp}
volumes:
  - {name: config, configMap: {name: {{ index . 1 }}}}
  # Optional, so that a missing Secret is reported instead of awaited.
  - {name: tls, secret: {secretName: {{ include "txraft.secret" $ | quote }}, defaultMode: 0440, optional: true}}
  - {name: tmp, emptyDir: {}}
{{- end }}

{{/* A namespace with a quota admits no pod without resources. */}}
{{- define "txraft.smallRequests" -}}
resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {{ .Values.resources.limits | default dict | toJson }}}
{{- end }}

{{/* It changes if the pods of the nodes are replaced. */}}
{{- define "txraft.checksum" -}}
{{ include "txraft.node" . | sha256sum | trunc 16 }}
{{- end }}
