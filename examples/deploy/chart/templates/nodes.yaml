{{- $name := .Release.Name -}}
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data:
  {{- include "txraft.files" . | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: peers, port: 7001}
    - {name: clients, port: 8001}
    - {name: https, port: 9001}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: {{ $name }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  annotations: {checksum/pods: {{ include "txraft.checksum" . | quote }}, checksum/storage: {{ include "txraft.claim" .Values.storage | adler32sum | quote }}}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  # No pod is ready before a majority runs. Updates still go pod by pod.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    {{- include "txraft.node" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        {{- include "txraft.claim" .Values.storage | nindent 8 }}

{{- define "txraft.node" -}}
metadata:
  labels: {app: {{ .Release.Name }}}
  annotations: {checksum/config: {{ include "txraft.config" . | sha256sum | trunc 16 | quote }}}
spec:
  terminationGracePeriodSeconds: 20
  {{- include "txraft.pod" . | nindent 2 }}
  {{- with pick (.Values.pod | default dict) "affinity" "topologySpreadConstraints" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- if not (hasKey (.Values.pod | default dict) "affinity") }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - labelSelector: {matchLabels: {app: {{ .Release.Name }}}}
          topologyKey: kubernetes.io/hostname
  {{- end }}
  containers:
    - name: raft
      command: [python, /etc/raft/cluster.py, start{{ if .Values.hold }}, --hold{{ end }}]
      {{- include "txraft.script" . | nindent 6 }}
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: RAFT_CONFIG, value: /tmp/node.toml}
        - {name: RAFT_PRIORITIES, value: {{ .Values.priorities | default dict | toJson | quote }}}
      ports:
        - {name: https, containerPort: 9001}
      # A node answers after it has read its log and its snapshot.
      startupProbe:
        httpGet: {path: /health/live, port: https, scheme: HTTPS}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 300
      livenessProbe:
        httpGet: {path: /health/live, port: https, scheme: HTTPS}
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /health/ready, port: https, scheme: HTTPS}
        periodSeconds: 2
        timeoutSeconds: 5
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/raft}
        - {name: config, mountPath: /etc/raft}
        - {name: tls, mountPath: /etc/raft-tls}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - {name: config, configMap: {name: {{ .Release.Name }}}}
    - {name: tls, secret: {secretName: {{ include "txraft.secret" . | quote }}, defaultMode: 0440}}
    - {name: tmp, emptyDir: {}}
{{- end }}
