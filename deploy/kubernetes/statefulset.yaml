# Generated from deploy/helm/holdfast by `make manifests`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
  labels: {app.kubernetes.io/name: holdfast}
spec:
  serviceName: holdfast-nodes
  replicas: 3
  ordinals: {start: 1}
  podManagementPolicy: Parallel  # no pod becomes ready alone
  # With Parallel, a rolling update stops a pod even while another is down. The Job holdfast-roll does not.
  updateStrategy: {type: OnDelete}
  minReadySeconds: 10  # how long holdfast-roll waits after each pod
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
    spec:
      # On SIGTERM a node hands over its leaderships and then exits.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would add variables named HOLDFAST_*
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # or every start would open the data to the group
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/name: holdfast
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast}
      containers:
        - name: node
          image: holdfast:0.8.0
          # The volume is the node's identity. With an empty one, it joins as a new node or waits for `cluster init`.
          args:
            - serve
            - --seeds=holdfast-1.$(DOMAIN):7400,holdfast-2.$(DOMAIN):7400,holdfast-3.$(DOMAIN):7400
            - --advertise=$(POD).$(DOMAIN):7400
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: "holdfast-nodes.$(NAMESPACE).svc"}
            - {name: HOLDFAST_CLUSTER_ID, value: "holdfast"}
            - {name: HOLDFAST_ADDRESS, value: "0.0.0.0:7400"}
            - {name: HOLDFAST_HTTP_ADDRESS, value: "0.0.0.0:7500"}
            - {name: HOLDFAST_PROCESSES, value: "auto"}
            - {name: HOLDFAST_SHARED_PORT, value: "7300"}
            - {name: HOLDFAST_DATA_DIR, value: /var/lib/holdfast/data}
            - {name: HOLDFAST_TLS_CA_FILE, value: /etc/holdfast/tls/ca.crt}
            - {name: HOLDFAST_TLS_CERT_FILE, value: /etc/holdfast/tls/tls.crt}
            - {name: HOLDFAST_TLS_KEY_FILE, value: /etc/holdfast/tls/tls.key}
            # For `kubectl exec POD -- holdfast ...`.
            - {name: HOLDFAST_ENDPOINTS, value: "$(POD).$(DOMAIN):7400"}
            - {name: HOLDFAST_TLS_CA, value: /etc/holdfast/tls/ca.crt}
            - {name: HOLDFAST_TLS_CERT, value: /etc/holdfast/tls/tls.crt}
            - {name: HOLDFAST_TLS_KEY, value: /etc/holdfast/tls/tls.key}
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
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}  # no subPath: it would miss renewals
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: tls
          secret: {secretName: "holdfast-tls", defaultMode: 0440}
        - name: scratch
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
