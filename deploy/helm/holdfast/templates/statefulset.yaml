{{- $tls := dict "root" . "folder" "/etc/holdfast/tls" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast}
spec:
  serviceName: holdfast-nodes
  replicas: {{ .Values.replicas }}
  ordinals: {start: 1}
  podManagementPolicy: Parallel  # no pod becomes ready alone
  # With Parallel, a rolling update stops a pod even while another is down. The Job holdfast-roll does not.
  updateStrategy: {type: OnDelete}
  minReadySeconds: {{ .Values.roll.minReadySeconds }}  # how long holdfast-roll waits after each pod
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast}
  template:
    {{- include "holdfast.podMetadata" (dict "root" . "name" "holdfast") | nindent 4 }}
    spec:
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      # On SIGTERM a node hands over its leaderships and then exits.
      terminationGracePeriodSeconds: 60
      {{- include "holdfast.serviceAccount" . | nindent 6 }}
      {{- include "holdfast.podSettings" . | nindent 6 }}
      affinity:
        {{- include "holdfast.nodePodAffinity" . | nindent 8 }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zones.topologyKey }}
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.zones.enabled }}
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast}
      containers:
        - name: node
          {{- include "holdfast.image" . | nindent 10 }}
          # The volume is the node's identity. With an empty one, it joins as a new node or waits for `cluster init`.
          args:
            - serve
            - --seeds=holdfast-1.$(DOMAIN):7400,holdfast-2.$(DOMAIN):7400,holdfast-3.$(DOMAIN):7400
            - --advertise=$(POD).$(DOMAIN):7400
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: "holdfast-nodes.$(NAMESPACE).svc"}
            - {name: HOLDFAST_CLUSTER_ID, value: {{ quote .Values.clusterId }}}
            - {name: HOLDFAST_ADDRESS, value: "{{ include "holdfast.anyAddress" . }}:7400"}
            - {name: HOLDFAST_HTTP_ADDRESS, value: "{{ include "holdfast.anyAddress" . }}:7500"}
            - {name: HOLDFAST_PROCESSES, value: {{ quote .Values.processes }}}
            - {name: HOLDFAST_SHARED_PORT, value: "7300"}
            - {name: HOLDFAST_DATA_DIR, value: /var/lib/holdfast/data}
            - {name: HOLDFAST_TLS_CA_FILE, value: {{ include "holdfast.tls.caFile" $tls }}}
            - {name: HOLDFAST_TLS_CERT_FILE, value: /etc/holdfast/tls/tls.crt}
            - {name: HOLDFAST_TLS_KEY_FILE, value: /etc/holdfast/tls/tls.key}
            # For `kubectl exec POD -- holdfast ...`.
            - {name: HOLDFAST_ENDPOINTS, value: "$(POD).$(DOMAIN):7400"}
            {{- include "holdfast.tls.env" $tls | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7400}
            - {name: peer, containerPort: 17400}
            - {name: https, containerPort: 7500}
            - {name: shared, containerPort: 7300}
          lifecycle:
            preStop:
              sleep: {seconds: 5}  # until the client service sends no more connections here
          startupProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Checks every process, or an eviction would stop the next pod too early.
          # Like httpGet, it verifies no certificate.
          readinessProbe:
            exec:
              command:
                - python
                - -Sc
                - |
                  import http.client, os, ssl, sys
                  names = [name.split("-", 1) for name in os.listdir(os.environ["HOLDFAST_DATA_DIR"])]
                  for number in (1, *(int(n[-1]) for n in names if n[0] == "process" and n[-1].isdigit())):
                      port = int(os.environ["HOLDFAST_HTTP_ADDRESS"].rpartition(":")[2]) + number - 1
                      node = http.client.HTTPSConnection("127.0.0.1", port, context=ssl._create_unverified_context())
                      node.request("GET", "/readyz")
                      if node.getresponse().status != 200:
                          sys.exit(f"process {number} is not ready")
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          # Fails only after two minutes, because restarting a busy node makes the others busier.
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          # No CPU limit: throttling delays heartbeats. The node stays below its memory limit, of which
          # about half is for keys: docs/operations/capacity.md. A new volume gets a process for each 1.5 GiB, as
          # far as the machine has cores: request a CPU for each.
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          {{- include "holdfast.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}  # no subPath: it would miss renewals
            - {name: scratch, mountPath: /tmp}
            {{- include "holdfast.tls.mounts" $tls | indent 12 }}
      volumes:
        {{- include "holdfast.tls.volumes" $tls | indent 8 }}
        - name: tls
          secret: {secretName: {{ quote .Values.tls.secretName }}, defaultMode: 0440}
        - name: scratch
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
