# Disruption budget: at most one of three replicas may be evicted, which leaves a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: synod
spec:
  maxUnavailable: 1
  selector: # kustomize adds its labels to an existing selector, but does not create one for a budget
    matchLabels:
      app.kubernetes.io/name: synod
