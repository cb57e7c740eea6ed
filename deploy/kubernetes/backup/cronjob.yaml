# If you change the schedule, adjust the alert SynodBackupOld.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: synod-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3000
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: synod
              args: ["backup", "/backups", "--keep", "48", "--endpoints", "synod:7001", "--timeout", "60"]
              envFrom:
                - secretRef: # SYNOD_TOKEN, and SYNOD_TLS_* with paths under /etc/synod/tls
                    name: synod-backup
                    optional: true
              resources:
                requests:
                  cpu: 100m
                  memory: 128Mi
                limits:
                  memory: 1Gi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: ["ALL"]
              volumeMounts:
                - name: backups
                  mountPath: /backups
                - name: tls
                  mountPath: /etc/synod/tls
                  readOnly: true
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: synod-backups
            - name: tls
              secret:
                secretName: synod-backup-tls
                optional: true
