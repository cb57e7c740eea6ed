# The replicas' account, which reaches only the ConfigMap of their bootstrap markers. They create that themselves, so
# that applying or deleting these manifests does not reset it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: synod-replica
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: synod-replica
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [synod-markers]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: synod-replica
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: synod-replica
subjects:
  - kind: ServiceAccount
    name: synod-replica
