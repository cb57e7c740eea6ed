{{- /* Combinations of values that the schema cannot explain. */ -}}
{{- $tls := .Values.tls -}}
{{- if and (not $tls.enabled) (or .Values.auth.enabled $tls.mutual) -}}
{{- fail "auth.enabled and tls.mutual need tls.enabled, because clients send no secret without TLS" -}}
{{- end -}}
{{- if ne (empty $tls.existingSecrets.replicas) (empty $tls.existingSecrets.console) -}}
{{- fail "tls.existingSecrets needs both replicas and console" -}}
{{- end -}}
{{- if and $tls.issuerRef (or $tls.existingSecrets.replicas (not $tls.issuerRef.name)) -}}
{{- fail "tls.issuerRef needs a name, and excludes tls.existingSecrets" -}}
{{- end -}}
{{- range $path, $value := dict "ingress.host" .Values.ingress.host "console.publicUrl" .Values.console.publicUrl "external.host" (.Values.external).host -}}
{{- if and $value (not $.Values.auth.enabled) -}}
{{- fail (printf "%s needs auth.enabled: every visitor could change everything" $path) -}}
{{- end -}}
{{- end -}}
{{- if and (.Values.oidc).issuer (not (and .Values.oidc.clientId .Values.oidc.groups (include "synod.publicUrl" .))) -}}
{{- fail "oidc.issuer needs oidc.clientId, oidc.groups, and ingress.host or console.publicUrl for the redirect URI" -}}
{{- end -}}
{{- if and .Values.console.webhookHosts (not .Values.console.webhookSecret) -}}
{{- fail "console.webhookHosts needs console.webhookSecret, whose key encrypts the secrets of webhooks" -}}
{{- end -}}
{{- if and .Values.paused .Values.replica.partition -}}
{{- fail "paused needs replica.partition: 0, because the pods below the partition would keep running" -}}
{{- end -}}
{{- if and (.Values.networkPolicy).egress (not .Values.networkPolicy.restrictEgress) -}}
{{- fail "networkPolicy.egress needs networkPolicy.restrictEgress: without it, every destination is allowed" -}}
{{- end -}}
{{- if and (.Values.networkPolicy).enabled .Values.networkPolicy.restrictEgress (not .Values.networkPolicy.apiServer) -}}
{{- fail "networkPolicy.restrictEgress needs networkPolicy.apiServer, because the replicas record in the Kubernetes API that they have had data. Nothing was changed. Set it to the addresses and the port that `kubectl get endpointslice kubernetes --namespace default` shows, as in [{to: [{ipBlock: {cidr: 10.0.0.1/32}}], ports: [{port: 6443}]}]" -}}
{{- end -}}
{{- if and .Values.backup.url .Values.artifacts.url -}}
{{- $backups := print (trimSuffix "/" .Values.backup.url) "/" -}}
{{- $artifacts := print (trimSuffix "/" .Values.artifacts.url) "/" -}}
{{- if or (hasPrefix $backups $artifacts) (hasPrefix $artifacts $backups) -}}
{{- fail "backup.url and artifacts.url must not contain each other: the consoles serve the artifacts" -}}
{{- end -}}
{{- end -}}
{{- range $path, $_ := .Values.replica.settings -}}
{{- if regexMatch "^(cluster|replica|data|members|bootstrap|bootstrap_marker|join|(listen|advertise|security|artifact_root)\\..*)$" $path -}}
{{- fail (printf "replica.settings cannot set %s, which the chart manages" $path) -}}
{{- end -}}
{{- end -}}
