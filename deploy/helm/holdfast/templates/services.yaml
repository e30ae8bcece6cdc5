# Gives each pod its name. Pods need each other to become ready, so the names must resolve before that.
# Clients use it as their second endpoint, because without a majority no pod is ready but ANY reads still work.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-nodes
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - {name: grpc, port: 7400, appProtocol: tcp}
    - {name: peer, port: 17400, appProtocol: tcp}
    {{- range $name, $port := include "holdfast.httpPorts" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
    - {name: shared, port: 7300, appProtocol: tcp}
---
# Leads to any ready node. Clients connect here first, and it serves the console (see docs/operations/security.md).
apiVersion: v1
kind: Service
metadata:
  name: holdfast
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
spec:
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - {name: grpc, port: 7400, appProtocol: tcp}
    - {name: shared, port: 7300, appProtocol: tcp}  # any process of that pod
