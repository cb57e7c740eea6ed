{{- $backups := include "synod.backups" . -}}
{{- $jobs := dict -}}
{{- with .Values.backup -}}
{{- if .enabled -}}
{{- $args := list "backup" $backups "--all" (printf "--keep=%d" (int .keep)) "--timeout=60" -}}
{{- if eq (include "synod.allowMissingExternal" $) "true" }}{{ $args = append $args "--allow-missing-external" }}{{ end -}}
{{- $_ := set $jobs "backup" (dict "schedule" .schedule "args" $args) -}}
{{- if .rehearsalSchedule -}}
{{- $_ := set $jobs "rehearsal" (dict "schedule" .rehearsalSchedule "args" (list "restore" $backups "--rehearse")) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with .Values.gc -}}
{{- if .enabled -}}
{{- $_ := set $jobs "gc" (dict "schedule" .schedule "args" (concat (list "md" "gc" "--all" "--timeout=60") .extraArgs)) -}}
{{- end -}}
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "synod.metadata" (list . "" "admin") | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
---
# Administrators run commands here with `kubectl exec`. It also binds the backups' volume, which `helm --wait` waits for.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "synod.metadata" (list . "-admin" "admin") | nindent 2 }}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "synod.selector" (list . "admin") | nindent 6 }}
  template:
    {{- include "synod.clientPod" (dict "root" . "component" "admin" "token" "admin-token" "backups" true
      "container" (dict "command" (list "sleep" "infinity") "resources" .Values.jobs.resources)
      "spec" (dict "terminationGracePeriodSeconds" 1)) | nindent 4 }}
{{- range $component, $job := $jobs }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "synod.metadata" (list $ (print "-" $component) $component) | nindent 2 }}
spec:
  schedule: {{ quote $job.schedule }}
  suspend: {{ $.Values.paused }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ $.Values.jobs.deadlineSeconds | default 21600 | int }}
      template:
        {{- include "synod.clientPod" (dict "root" $ "component" $component "backups" (ne $component "gc")
          "token" (ne $component "rehearsal" | ternary "jobs-token" "")
          "container" (dict "args" $job.args "resources" $.Values.jobs.resources)
          "spec" (dict "restartPolicy" "Never")) | nindent 8 }}
{{- end }}
