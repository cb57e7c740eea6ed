{{- $name := include "synod.name" . -}}
{{- $replica := .Values.replica -}}
{{- $selector := include "synod.selector" (list . "replica") -}}
# For clients: routes to any ready replica, from which they discover the others.
{{ include "synod.service" (dict "root" . "suffix" "" "component" "replica" "options" $replica.service
  "port" (dict "name" "client" "port" 7001)) }}
{{- if (.Values.external).host }}
---
# For clients that cannot reach the pods: the replica that gets a connection forwards it to the leader.
{{ include "synod.service" (dict "root" . "suffix" "-external" "component" "replica"
  "options" (merge dict (.Values.external.service | default dict) (dict "type" "LoadBalancer"))
  "port" (dict "name" "client" "port" (.Values.external.port | default 7001) "targetPort" 7001)) }}
{{- end }}
---
# Gives each replica a DNS name even before it is ready, because readiness needs the peers.
apiVersion: v1
kind: Service
metadata:
  {{- include "synod.metadata" (list . "-replicas" "replica") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 7001}
    - {name: peer, port: 7101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "synod.metadata" (list . "" "replica") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "synod.metadata" (list . "" "replica") | nindent 2 }}
spec:
  serviceName: {{ $name }}-replicas
  replicas: {{ include "synod.ids" . | splitList " " | len }}
  podManagementPolicy: Parallel # none is ready before a majority runs
  {{- with $replica.partition }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ . }}}}
  {{- end }}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
      # A selector is immutable, so the API server refuses another number even where the chart cannot look it up.
      synod-founders: {{ quote .Values.replicas }}
  template:
    metadata:
      labels:
        {{- $selector | nindent 8 }}
        synod-founders: {{ quote .Values.replicas }}
        {{- include "synod.extraLabels" .Values.podLabels | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "synod.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-replica
      terminationGracePeriodSeconds: {{ .Values.paused | ternary 1 60 }}
      {{- with $replica.priorityClassName | default .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      nodeSelector: {{ toJson $replica.nodeSelector }}
      tolerations: {{ toJson $replica.tolerations }}
      {{- $apart := dict "topologyKey" $replica.topologyKey "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
      affinity:
        podAntiAffinity:
          {{- if eq $replica.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $apart }}}]
          {{- end }}
      containers:
        - name: replica
          {{- include "synod.container" . | nindent 10 }}
          {{- if .Values.paused }}
          command: [sleep, infinity]
          {{- else }}
          command: [sh, /etc/synod/members/run, serve]
          startupProbe: # opening and checking a large store can be slow
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe: # a restart would not fix a missing leader
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 3
          {{- end }}
          {{- $listen := ternary "0.0.0.0:%[1]d,[::]:%[1]d" "0.0.0.0:%d" (.Values.ipv6 | default false) }}
          {{- $settings := dict
            "data" "/data/replica" "bootstrap_marker" (printf "configmap:%s-markers/$(POD)" $name)
            "listen.client" (printf $listen 7001) "listen.peer" (printf $listen 7101) "listen.metrics" (printf $listen 7201)
            "advertise.client" (printf "$(POD).%s:7001" (include "synod.domain" .))
            "log.format" "json" "log.announce" "false"
            "compaction.initial_keep_s" "3600"
            "artifact_root.location" (include "synod.artifactRoot" .)
            "artifact_root.consoles" (include "synod.fileConsoles" .)
          }}
          {{- if .Values.tls.enabled }}
          {{- range list "peer" "client" }}
          {{- $_ := set $settings (printf "security.%s.certificate" .) "/etc/synod/tls/tls.crt" }}
          {{- $_ := set $settings (printf "security.%s.key" .) "/etc/synod/tls/tls.key" }}
          {{- if or (eq . "peer") $.Values.tls.mutual }}
          {{- $_ := set $settings (printf "security.%s.authority" .) "/etc/synod/tls/ca.crt" }}
          {{- end }}
          {{- end }}
          {{- else }}
          {{- $_ := set $settings "security.allow_plain_text" "true" }}
          {{- end }}
          {{- if .Values.auth.enabled }}
          {{- $_ := set $settings "security.tokens" "/tmp/tokens.toml" }}
          {{- else }}
          {{- $_ := set $settings "security.allow_anonymous" "true" }}
          {{- end }}
          {{- if (.Values.oidc).issuer }}
          {{- range $key, $field := dict "issuer" "issuer" "clientId" "client_id" "groups" "groups" "caFile" "authority"
            "nameClaim" "name_claim" "groupsClaim" "groups_claim" "groupsField" "groups_field" "rolesTtlSeconds" "roles_ttl_s" }}
          {{- with get $.Values.oidc $key }}{{ $_ := set $settings (print "security.oidc." $field) . }}{{ end }}
          {{- end }}
          {{- end }}
          {{- range $path, $value := $replica.settings }}
          {{- $_ := set $settings $path $value }}
          {{- end }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- range $path, $value := $settings }}
            {{- /* As JSON, a large number has no exponent. */}}
            - {name: SYNOD_{{ $path | replace "." "_" | upper }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
            {{- end }}
            {{- range $replica.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 7001}
            - {name: peer, containerPort: 7101}
            - {name: metrics, containerPort: 7201}
          resources: {{ toJson $replica.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: scratch, mountPath: /tmp}
            - {name: members, mountPath: /etc/synod/members, readOnly: true}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/synod/tls, readOnly: true}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - {name: auth, mountPath: /etc/synod/auth, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: scratch, emptyDir: {}}
        - {name: members, configMap: {name: {{ $name }}-members}}
        - name: account # not mounted automatically, which would give the token to injected containers too
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- if .Values.tls.enabled }}
        - {name: tls, secret: {secretName: {{ include "synod.tlsSecret" (list . "replicas") | quote }}}}
        {{- end }}
        {{- if .Values.auth.enabled }}
        - name: auth
          secret:
            secretName: {{ include "synod.authSecret" . | quote }}
            items: [{key: admin-token, path: admin-token}, {key: jobs-token, path: jobs-token}]
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $replica.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ $replica.storage.size }}}}
