{{- range $key, $_ := .Values.workers }}
{{- $name := print $.Release.Name "-worker-" $key }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  replicas: {{ dig "replicas" 1 . }}
  # A worker has no probe. One that exits at its start must not replace those that run.
  minReadySeconds: 10
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}}}
    spec:
      terminationGracePeriodSeconds: {{ .terminationGracePeriodSeconds | default 35 | int }}
      {{- include "txraft.pod" $ | nindent 6 }}
      containers:
        - name: worker
          image: {{ .image | default $.Values.image | quote }}
          command: [raft, worker, {{ quote .worker }}]
          env:
            - {name: RAFT_ENDPOINTS, value: {{ include "txraft.endpoints" $ | quote }}}
            - {name: RAFT_CERTIFICATE, value: /etc/raft-tls/worker.pem}
            - {name: RAFT_CONFIG, value: ""}
            {{- range concat ($.Values.env | default list) (.env | default list) }}
            - {{ toJson . }}
            {{- end }}
          resources: {{ .resources | default dict | toJson }}
          {{- include "txraft.restricted" $ | nindent 10 }}
          volumeMounts:
            - {name: tls, mountPath: /etc/raft-tls}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tls
          secret:
            secretName: {{ include "txraft.secret" $ | quote }}
            defaultMode: 0440
            # A worker gets neither the nodes' keys nor the admin's.
            items:
              - {key: authorities.pem, path: authorities.pem}
              - {key: {{ .certificate | default "writer.pem" | quote }}, path: worker.pem}
        - {name: tmp, emptyDir: {}}
{{- end }}
