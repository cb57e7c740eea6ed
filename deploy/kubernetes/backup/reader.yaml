# Scale this to 1 to copy backups out of their volume, and back to 0 so that the CronJob can mount it on any node.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: synod-backups
spec:
  replicas: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: synod-backups
  template:
    metadata:
      labels:
        app.kubernetes.io/name: synod-backups
    spec:
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: reader
          image: synod
          command: ["sleep", "infinity"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: backups
              mountPath: /backups
              readOnly: true
      volumes:
        - name: backups
          persistentVolumeClaim:
            claimName: synod-backups
