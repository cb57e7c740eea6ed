{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) -}}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace (include "synod.authSecret" .)).data | default dict -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "synod.keptMetadata" (list . "-auth" "admin") | nindent 2 }}
data:
  {{- range list "admin-token" "jobs-token" "cookie-key" }}
  {{ . }}: {{ get $stored . | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
