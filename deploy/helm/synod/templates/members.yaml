{{- /*
The flags of each replica's pod. They are not in the StatefulSet, so that a change of the members restarts no pod: a rolling
restart while one member is missing would lose the quorum. The ConfigMap outlives the release, as the volumes do, and an
upgrade is checked against it.
*/ -}}
{{- $name := include "synod.name" . -}}
{{- $ids := include "synod.ids" . | splitList " " -}}
{{- $founders := int .Values.replicas -}}
{{- $highest := $founders -}}
{{- range $ordinal, $id := $ids -}}
  {{- if and (le (int $id) $founders) (ne (int $id) (add1 $ordinal | int)) -}}
    {{- fail (printf "members: the founding replica %s belongs to the pod %s-%d, whose volume has its data. Nothing was changed" $id $name (sub $id 1)) -}}
  {{- end -}}
  {{- $highest = max $highest $id -}}
{{- end -}}

{{- with (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members")).data -}}
  {{- $before := splitList " " .ids -}}
  {{- $used := int .highest -}}
  {{- $highest = max $highest $used -}}
  {{- if ne (int .founders) $founders -}}
    {{- fail (printf "replicas must stay %s: the members have agreed on who they are, and other founders could form a second cluster. Nothing was changed. Add or remove one at a time with the value `members`, as docs/how-to/helm.md describes" .founders) -}}
  {{- end -}}
  {{- $changes := 0 -}}
  {{- range $ordinal := until (max (len $before) (len $ids) | int) -}}
    {{- $old := "" }}{{ if lt $ordinal (len $before) }}{{ $old = index $before $ordinal }}{{ end -}}
    {{- $new := "" }}{{ if lt $ordinal (len $ids) }}{{ $new = index $ids $ordinal }}{{ end -}}
    {{- if ne $old $new -}}
      {{- $changes = add1 $changes -}}
      {{- $pod := printf "%s-%d" $name $ordinal -}}
      {{- if and $new (le (int $new) $used) -}}
        {{- fail (printf "members: the id %s has been used, and ids are never reused. Nothing was changed. Give %s the id %d" $new $pod (add1 $used)) -}}
      {{- end -}}
      {{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) -}}
        {{- if and $old (eq .type "Ready") (eq .status "True") -}}
          {{- fail (printf "members: replica %s in %s still serves. Nothing was changed. Run `synod member remove %s` first" $old $pod $old) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- if gt $changes 1 -}}
    {{- fail (printf "members: change one at a time; they are now %s. Nothing was changed" (join ", " $before)) -}}
  {{- end -}}
{{- end -}}

{{- $current := include "synod.members" (list . $ids) -}}
{{- $founding := include "synod.members" (list . (untilStep 1 (add1 $founders | int) 1)) -}}
{{- $cluster := printf "%s.%s" $name .Release.Namespace -}}
{{- /* No other founder would refuse a sole one that has lost its volume, so it must not found a grown cluster again. */ -}}
{{- $mayFound := or (gt $founders 1) (eq (int $highest) 1) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "synod.keptMetadata" (list . "-members" "replica") | nindent 2 }}
data:
  founders: {{ quote $founders }}
  ids: {{ join " " $ids | quote }}
  highest: {{ quote $highest }}
  allowMissingExternal: {{ include "synod.allowMissingExternal" . | quote }}
  {{- range $ordinal, $id := $ids }}
  {{- if le (int $id) $founders }}
  {{ $name }}-{{ $ordinal }}.serve: --replica {{ $id }}{{ if $mayFound }} --bootstrap{{ end }} --cluster {{ $cluster }} --members {{ $founding }}
  {{- else }}
  {{ $name }}-{{ $ordinal }}.serve: --replica {{ $id }} --join --cluster {{ $.Values.restoredCluster | default $cluster }} --members {{ $current }}
  {{- end }}
  {{ $name }}-{{ $ordinal }}.restore: --set replica={{ $id }} --set cluster={{ $cluster }} --set members={{ $current }}
  {{- end }}
  # `sh /etc/synod/members/run serve`, or `... restore FILE`: runs that command with the settings of this pod's replica.
  run: |
    set -eu
    flags=/etc/synod/members/$HOSTNAME.$1
    if [ ! -r "$flags" ]; then
      echo "$HOSTNAME has no replica id: change the chart's value 'members', and do not scale the StatefulSet" >&2
      exit 2
    fi
    # With a token file, a replica admits no anonymous client, from its first start on.
    if [ -n "${SYNOD_SECURITY_TOKENS:-}" ]; then
      for name in admin jobs; do
        token=$(cat "/etc/synod/auth/$name-token")
        if [ ${#token} -lt 32 ]; then
          echo "$name-token in the Secret of credentials needs at least 32 characters" >&2
          exit 2
        fi
        digest=$(printf %s "$token" | sha256sum)
        printf '[[tokens]]\nname = "%s"\nrole = "admin"\nsha256 = "%s"\n' "$name" "${digest%% *}"
      done >"$SYNOD_SECURITY_TOKENS"
    fi
    exec synod "$@" $(cat "$flags")
