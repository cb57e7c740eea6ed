apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: synod-backups
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 20Gi # for one backup more than the CronJob keeps
