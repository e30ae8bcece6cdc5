{{- /* Rules for values that need a better explanation than values.schema.json can give. */}}
{{- $managed := "^(POD|NAMESPACE|DOMAIN|HOLDFAST_(INIT|NODE|JOIN|SEEDS|ADVERTISE|INSECURE|CLUSTER_ID|DATA_DIR|PROCESSES|ENDPOINTS|(HTTP_)?ADDRESS|(PEER|SHARED)_PORT|TLS_MODE|TLS_(CA|CERT|KEY)(_FILE)?))$" }}
{{- range .Values.extraEnv }}
  {{- if regexMatch $managed .name }}
    {{- fail (printf "extraEnv sets %s, but the chart manages the nodes' identity, addresses, processes and TLS. Remove it, and see values.yaml" .name) }}
  {{- end }}
{{- end }}
{{- if and .Values.monitoring.serviceMonitor.enabled (eq (toString .Values.processes) "auto") }}
  {{- fail "processes is auto, but the ServiceMonitor must list the port of each process. Set processes to the number of nodes per pod, which `holdfast node list` shows for a running cluster. It is 1 with the default resources" }}
{{- end }}
{{- if and .Values.monitoring.serviceMonitor.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.monitoring) }}
  {{- fail "networkPolicy.monitoring is empty, so the NetworkPolicy would block every scrape. Add a peer that selects your Prometheus" }}
{{- end }}
{{- if and .Values.tls.certManager.enabled (not .Values.tls.certManager.issuerRef.name) }}
  {{- fail "tls.certManager.issuerRef.name is empty. Name an issuer whose CA serves only this cluster" }}
{{- end }}
{{- if and .Values.tls.certManager.enabled (not (.Values.tls.caBundle).configMapName) }}
  {{- fail "tls.caBundle.configMapName is empty, so a renewal of cert-manager's CA would lock clients out. Copy the issuer's CA into a ConfigMap with `kubectl create configmap holdfast-ca --from-file ca.crt`, and name it there. See 'Use cert-manager' in docs/operations/kubernetes.md" }}
{{- end }}
{{- if and (or .Values.monitoring.serviceMonitor.enabled .Values.monitoring.prometheusRule.enabled) (not .Values.monitoring.labels) }}
  {{- fail "monitoring.labels is empty, so your Prometheus may select no monitor or rule, and no alert would fire. Set the labels of its selectors, such as {release: ITS_RELEASE} for kube-prometheus-stack. If it selects everything, set {app.kubernetes.io/name: holdfast}" }}
{{- end }}
{{- if eq .Values.tls.secretName .Values.tls.adminSecretName }}
  {{- fail "tls.adminSecretName equals tls.secretName, but a node's certificate cannot bootstrap a cluster. Use two secrets" }}
{{- end }}
{{- if and (.Values.serviceAccount).annotations (not .Values.serviceAccount.create) }}
  {{- fail "serviceAccount.annotations would have no effect. Set serviceAccount.create, or annotate your own account" }}
{{- end }}
{{- if and .Values.backup.enabled (not .Values.backup.location) }}
  {{- fail "backup.location is empty. Set it to the URL of a store, such as s3://BUCKET/holdfast" }}
{{- end }}
{{- if and (.Values.serviceAccount).create (has .Values.serviceAccount.name (list "holdfast-bootstrap" "holdfast-preflight" "holdfast-roll")) }}
  {{- fail (printf "serviceAccount.name is %s, which is the account of one of the chart's Jobs. Choose another name" .Values.serviceAccount.name) }}
{{- end }}
