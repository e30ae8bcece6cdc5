# Generated from deploy/helm/holdfast by `make manifests`.
# Workers: docs/guide/workers.md. Create the secret first. Without Helm, then add this file to kustomization.yaml.
#   holdfast certs client worker
#   kubectl -n holdfast create secret generic holdfast-worker \
#     --from-file certs/ca.crt,certs/worker.crt,certs/worker.key,worker.toml,shop.password
# All files of the secret are in one folder, so worker.toml has: password_file = "shop.password"
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-worker
  labels: {app.kubernetes.io/name: holdfast-worker}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast-worker}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast-worker
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would add variables named HOLDFAST_*
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # or every start would open the data to the group
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast-worker}
      containers:
        - name: worker
          image: holdfast:0.8.0
          args: [worker, --config, /etc/holdfast-worker/worker.toml, --http, "0.0.0.0:7600", --log-format, json]
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: HOLDFAST_ENDPOINTS, value: "holdfast.$(NAMESPACE).svc:7400,holdfast-nodes.$(NAMESPACE).svc:7400"}
            - {name: HOLDFAST_TLS_CA, value: /etc/holdfast-worker/ca.crt}
            - {name: HOLDFAST_TLS_CERT, value: /etc/holdfast-worker/worker.crt}
            - {name: HOLDFAST_TLS_KEY, value: /etc/holdfast-worker/worker.key}
          ports:
            - {name: http, containerPort: 7600}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          # Not /readyz: a restart does not help while the cluster is down.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 500m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secrets, mountPath: /etc/holdfast-worker, readOnly: true}  # no subPath: it would miss changes
      volumes:
        - name: secrets
          secret: {secretName: "holdfast-worker", defaultMode: 0440}
