# Gives each pod its name. Pods need each other to become ready, so the names must resolve before that.
# Also the second endpoint of clients: without a majority no pod is ready, but reads of level ANY work.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - {name: grpc, port: 7400, appProtocol: tcp}
    - {name: peer, port: 17400, appProtocol: tcp}
    - {name: https, port: 7500}
    - {name: shared, port: 7300, appProtocol: tcp}
---
# Any ready node: the first contact of clients. Also the console: docs/operations/web.md.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
spec:
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - {name: grpc, port: 7400, appProtocol: tcp}
    - {name: shared, port: 7300, appProtocol: tcp}  # any process of that pod
