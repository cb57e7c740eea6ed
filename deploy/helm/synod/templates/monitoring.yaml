{{- $monitoring := .Values.monitoring -}}
{{- if $monitoring.podMonitors }}
{{- range $component, $job := dict "replica" $monitoring.job "console" (print $monitoring.job "-console") }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "synod.metadata" (list $ (print "-" $component) $component) | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "synod.selector" (list $ $component) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "synod.metadata" (list . "" "replica") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "alerts.yaml" | replace "job=\"synod" (print "job=\"" $monitoring.job) | fromYaml | toYaml | nindent 2 }}
{{- end }}
