{{- $name := include "synod.name" . -}}
# The replicas' account, which reaches only the ConfigMap of their bootstrap markers. They create that themselves, so
# that no upgrade, rollback or uninstall resets it. The other pods' account may have a role in the cloud, so it is separate.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "synod.metadata" (list . "-replica" "replica") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "synod.metadata" (list . "-replica" "replica") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-markers]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "synod.metadata" (list . "-replica" "replica") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-replica}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-replica, namespace: {{ quote .Release.Namespace }}}
