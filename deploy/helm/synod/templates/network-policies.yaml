{{- $policy := .Values.networkPolicy | default dict -}}
{{- if $policy.enabled -}}
{{- $replicas := dict "matchLabels" (include "synod.selector" (list . "replica") | fromYaml) -}}
{{- $release := dict "matchLabels" (omit $replicas.matchLabels "app.kubernetes.io/component") -}}
# Denies what the other policies do not allow.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "synod.metadata" (list . "" "admin") | nindent 2 }}
spec:
  podSelector: {{ toJson $release }}
  {{- if $policy.restrictEgress }}
  policyTypes: [Ingress, Egress]
  egress:
    - to: [{podSelector: {{ toJson $release }}}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    {{- range $policy.egress }}
    - {{ toJson . }}
    {{- end }}
  {{- else }}
  policyTypes: [Ingress]
  {{- end }}
{{- range $component, $served := dict
  "replica" (dict "port" 7001 "metrics" 7201 "from" $policy.replicasFrom)
  "console" (dict "port" 8400 "metrics" 9400 "from" $policy.consolesFrom) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "synod.metadata" (list $ (print "-" $component) $component) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "synod.selector" (list $ $component) | nindent 6 }}
  {{- if and (eq $component "replica") $policy.restrictEgress }}
  policyTypes: [Ingress, Egress]
  egress: {{ toJson $policy.apiServer }}
  {{- else }}
  policyTypes: [Ingress]
  {{- end }}
  ingress:
    - ports: [{port: {{ $served.port }}}]
      {{- with $served.from }}
      from: {{ append . (dict "podSelector" $release) | toJson }}
      {{- end }}
    - ports: [{port: {{ $served.metrics }}}]
      {{- with $policy.metricsFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- if eq $component "replica" }}
    - ports: [{port: 7101}]
      from: [{podSelector: {{ toJson $replicas }}}]
    {{- end }}
{{- end }}
{{- end }}
