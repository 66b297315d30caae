{{/* The probes of a node's container. */}}
{{- define "txraft.probes" -}}
{{- /* No file can be touched during a call that holds the GIL, so the limits grow with this. */}}
{{- $busy := dig "timings" "busy_timeout" 10 (.Values.config | default dict) | toString | replace "_" "" | float64 | maxf 10 }}
{{- $live := dict "command" (list "python" "-ISc" (include "txraft.live" .)) }}
{{- $ready := dict "path" "/health/ready" "port" "https" "scheme" "HTTPS" }}
{{- /* A node answers after it has read its log and its snapshot, which may take ten minutes. */}}
{{- $probes := dict
  "startupProbe" (dict "exec" $live "periodSeconds" 2 "timeoutSeconds" 10 "failureThreshold" (divf (addf 590 $busy) 2 | ceil | int))
  "livenessProbe" (dict "exec" $live "periodSeconds" 10 "timeoutSeconds" 10 "failureThreshold" (divf (addf 50 $busy) 10 | ceil | int))
  "readinessProbe" (dict "httpGet" $ready "periodSeconds" 2 "timeoutSeconds" 5)
}}
{{- range $kind, $probe := $probes }}
{{- $given := get $.Values $kind | default dict }}
{{- if compact (values (pick $given "exec" "httpGet" "tcpSocket" "grpc")) }}
{{- $probe = omit $probe "exec" "httpGet" }}
{{- end }}
{{- include "txraft.overridden" (list $kind $probe $given) }}
{{- end }}
{{- end }}

{{/* This is not in the ConfigMap, which a rollback changes while the pods still run. */}}
{{- define "txraft.live" -}}
# A node answers nothing during a long call, and touches this file instead.
import http.client, os, ssl, sys, time
busy = os.environ["RAFT_BUSY_FILE"]
if os.path.exists(busy) and time.time() - os.path.getmtime(busy) < 10:
    sys.exit()
node = http.client.HTTPSConnection("localhost", 9001, timeout=5, context=ssl._create_unverified_context())
try:
    node.request("GET", "/health/live")
    answer = node.getresponse()
except OSError as error:
    sys.exit(f"The node does not answer: {error}")
sys.exit(0 if answer.status == 200 else answer.read().decode())
{{ end }}
