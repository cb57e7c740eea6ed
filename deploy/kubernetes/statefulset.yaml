# Three replicas. Pod synod-0 is replica 1, and so on: ids start at 1 and are never reused.
#
# The number of replicas is part of the cluster's configuration (SYNOD_MEMBERS), which its members decided; `kubectl
# scale` does not change it. A replica whose volume was lost is refused by its peers under its old id, since it has
# forgotten what it promised: give the pod a new id in the ConfigMap synod-ids, and replace the member
# (docs/how-to/cluster.md).
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: synod
spec:
  serviceName: synod-replicas
  replicas: 3
  podManagementPolicy: Parallel # none is ready before a majority runs
  selector:
    matchLabels: {}
  template:
    metadata:
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7201"
    spec:
      terminationGracePeriodSeconds: 30
      serviceAccountName: synod-replica
      automountServiceAccountToken: false # the volume `account` gives the token to the replica alone
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: synod
      containers:
        - name: replica
          image: synod
          command: ["sh", "-c"]
          args:
            - |
              set -- --replica "$((${HOSTNAME##*-} + 1))"
              if [ -r "/etc/synod/ids/${HOSTNAME}" ]; then
                set -- --replica "$(cat "/etc/synod/ids/${HOSTNAME}")" --join --set bootstrap=false
                if [ -r /etc/synod/ids/cluster ]; then # the full name of a restored cluster
                  set -- "$@" --cluster "$(cat /etc/synod/ids/cluster)"
                fi
              fi
              exec synod serve "$@" --set "advertise.client=${HOSTNAME}.synod-replicas.${NAMESPACE}.svc:7001"
          env:
            - name: NAMESPACE # in the addresses, so that clients in other namespaces reach them
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: SYNOD_CLUSTER
              value: kubernetes
            - name: SYNOD_DATA
              value: /data/replica # not the volume's root, which may hold lost+found
            - name: SYNOD_BOOTSTRAP
              value: "true" # only a pod's first start formats an empty volume: see SYNOD_BOOTSTRAP_MARKER
            - name: SYNOD_BOOTSTRAP_MARKER
              value: configmap:synod-markers/$(POD)
            - name: SYNOD_MEMBERS
              value: "\
                1=synod-0.synod-replicas.$(NAMESPACE).svc:7101/synod-0.synod-replicas.$(NAMESPACE).svc:7001,\
                2=synod-1.synod-replicas.$(NAMESPACE).svc:7101/synod-1.synod-replicas.$(NAMESPACE).svc:7001,\
                3=synod-2.synod-replicas.$(NAMESPACE).svc:7101/synod-2.synod-replicas.$(NAMESPACE).svc:7001"
            - name: SYNOD_LISTEN_PEER
              value: 0.0.0.0:7101
            - name: SYNOD_LISTEN_CLIENT
              value: 0.0.0.0:7001
            - name: SYNOD_LISTEN_METRICS
              value: 0.0.0.0:7201
            - name: SYNOD_SECURITY_ALLOW_PLAIN_TEXT # every pod that reaches a replica can read and change everything
              value: "true"
            - name: SYNOD_LOG_FORMAT
              value: json
            - name: SYNOD_LOG_ANNOUNCE # every line of the pod's log is JSON
              value: "false"
          ports:
            - name: client
              containerPort: 7001
            - name: peer
              containerPort: 7101
            - name: metrics
              containerPort: 7201
          # The probes use the metrics listener, because a kubelet's gRPC probe cannot speak TLS.
          startupProbe: # opening and checking a large store can be slow
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 150
          livenessProbe: # checks that the event loop responds; a restart would not fix a missing leader
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: scratch
              mountPath: /tmp
            - name: ids
              mountPath: /etc/synod/ids
              readOnly: true
            - name: account
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      volumes:
        - name: account
          projected:
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef:
                        fieldPath: metadata.namespace
        - name: ids
          configMap:
            name: synod-ids
            optional: true
        - name: scratch
          emptyDir:
            sizeLimit: 64Mi
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 20Gi
