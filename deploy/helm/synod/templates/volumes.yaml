{{- range $name, $place := dict "artifacts" .Values.artifacts "backups" .Values.backup }}
{{- if and (dig "enabled" true $place) (not (or $place.url $place.volume.existingClaim)) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "synod.keptMetadata" (list $ (print "-" $name) $name) | nindent 2 }}
spec:
  accessModes: [{{ $place.volume.accessMode }}]
  {{- with $place.volume.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources: {requests: {storage: {{ $place.volume.size }}}}
{{- end }}
{{- end }}
