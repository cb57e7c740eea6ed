# A patch for the StatefulSet: its pods keep their volumes and settings, but run no replica, so that their data can be
# restored. `kubectl rollout undo` removes it.
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: replica
          args: ["exec sleep infinity"]
          startupProbe: null
          livenessProbe: null
          readinessProbe: null
