{{- if .Values.worker.enabled }}
{{- $tls := dict "root" . "folder" "/etc/holdfast-worker" "user" "worker" "tlsSecretName" .Values.worker.tlsSecretName }}
# Workers: docs/guide/workers.md. Create the secret first. Without Helm, then add this file to kustomization.yaml.
#   holdfast certs client worker
#   kubectl -n holdfast create secret generic holdfast-worker \
#     --from-file certs/ca.crt,certs/worker.crt,certs/worker.key,worker.toml,shop.password
# All files of the secret are in one folder, so worker.toml has: password_file = "shop.password"
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-worker
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast-worker}
spec:
  replicas: {{ .Values.worker.replicas }}
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast-worker}
  template:
    {{- include "holdfast.podMetadata" (dict "root" . "name" "holdfast-worker") | nindent 4 }}
    spec:
      terminationGracePeriodSeconds: 30
      {{- include "holdfast.serviceAccount" . | nindent 6 }}
      {{- include "holdfast.clientPodSettings" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast-worker}
      containers:
        - name: worker
          {{- include "holdfast.image" (dict "Values" .Values "Chart" .Chart "imageTag" .Values.worker.imageTag) | nindent 10 }}
          args: [worker, --config, /etc/holdfast-worker/worker.toml, --http, "{{ include "holdfast.anyAddress" . }}:7600", --log-format, json]
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: HOLDFAST_ENDPOINTS, value: "holdfast.$(NAMESPACE).svc:7400,holdfast-nodes.$(NAMESPACE).svc:7400"}
            {{- include "holdfast.tls.env" $tls | nindent 12 }}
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
            {{- toYaml .Values.worker.resources | nindent 12 }}
          {{- include "holdfast.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: secrets, mountPath: /etc/holdfast-worker, readOnly: true}  # no subPath: it would miss changes
            {{- include "holdfast.tls.mounts" $tls | indent 12 }}
      volumes:
        {{- include "holdfast.tls.volumes" $tls | indent 8 }}
        - name: secrets
          secret: {secretName: {{ quote .Values.worker.secretName }}, defaultMode: 0440}
{{- end }}
