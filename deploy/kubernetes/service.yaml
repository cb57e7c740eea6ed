# Entry point for clients: routes to any ready replica, from which they discover the others.
apiVersion: v1
kind: Service
metadata:
  name: synod
spec:
  ports:
    - name: client
      port: 7001
      appProtocol: kubernetes.io/h2c
