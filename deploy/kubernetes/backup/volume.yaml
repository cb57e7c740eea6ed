apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: synod-backups
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 20Gi # for the keys and files, and what changes in them while the CronJob keeps a snapshot
