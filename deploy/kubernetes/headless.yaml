# Headless service: gives each replica a DNS name even before it is ready, because readiness needs the peers.
apiVersion: v1
kind: Service
metadata:
  name: synod-replicas
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - name: client
      port: 7001
      appProtocol: kubernetes.io/h2c
    - name: peer
      port: 7101
      appProtocol: kubernetes.io/h2c
    - name: metrics
      port: 7201
