{{- define "holdfast.monitoringLabels" -}}
labels:
  {{- merge (dict) .Values.monitoring.labels (dict "app.kubernetes.io/name" "holdfast") | toYaml | nindent 2 }}
{{- end }}

{{- define "holdfast.scrapeSettings" -}}
interval: 15s  # the alert rules assume this interval
honorLabels: true
relabelings:
  # In Holdfast's metrics, `namespace` is a namespace of keys. The operator's label of that name has to go.
  - {action: labeldrop, regex: namespace}
  - {action: replace, targetLabel: kubernetes_namespace, replacement: {{ quote .Release.Namespace }}}
  - {action: replace, targetLabel: cluster, replacement: {{ .Values.monitoring.cluster | default .Release.Namespace | quote }}}
{{- end }}

{{/*
Changes a rule so that its label `namespace` is the Kubernetes namespace, by which the operator routes alerts.
That is the namespace of the cluster concerned, or of this release if the alert has no target. Holdfast's own label
moves to `holdfast_namespace`. Annotations still see the labels of the query's result.
*/}}
{{- define "holdfast.routeAlert" -}}
{{- $_ := set .rule "expr" (replace " by (cluster" " by (kubernetes_namespace, cluster" .rule.expr) }}
{{- $_ := set .rule.labels "namespace" (printf "{{ or $labels.kubernetes_namespace %q }}" .root.Release.Namespace) }}
{{- if contains "$labels.namespace" .rule.annotations.summary }}
  {{- $_ := set .rule.labels "holdfast_namespace" "{{ $labels.namespace }}" }}
{{- end }}
{{- end }}

{{/* Makes a rule's `runbook_url` absolute. Receivers show it as a link, so a mere path gets another name. */}}
{{- define "holdfast.linkRunbook" -}}
{{- $annotations := .rule.annotations }}
{{- with .root.Values.monitoring.prometheusRule.runbookUrl }}
  {{- $_ := set $annotations "runbook_url" (print . (regexFind "#.*" $annotations.runbook_url)) }}
{{- else }}
  {{- $_ := set $annotations "runbook" $annotations.runbook_url }}
  {{- $_ := unset $annotations "runbook_url" }}
{{- end }}
{{- end }}

{{- if .Values.monitoring.serviceMonitor.enabled }}
# Only the headless service has these ports. It lists every pod, ready or not.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: holdfast
  namespace: {{ quote .Release.Namespace }}
  {{- include "holdfast.monitoringLabels" . | nindent 2 }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast}
  endpoints:
    {{- range $name, $port := include "holdfast.httpPorts" . | fromYaml }}
    - port: {{ $name }}
      scheme: https
      tlsConfig:
        serverName: holdfast-nodes.{{ $.Release.Namespace }}.svc
        ca:
          {{- with ($.Values.tls.caBundle).configMapName }}
          configMap: {name: {{ quote . }}, key: {{ include "holdfast.tls.caKey" $ | quote }}}
          {{- else }}
          secret: {name: {{ quote $.Values.tls.secretName }}, key: ca.crt}
          {{- end }}
      {{- include "holdfast.scrapeSettings" $ | nindent 6 }}
        - {action: replace, targetLabel: job, replacement: holdfast}
        - action: replace  # unlike its IP address, a pod's name survives a restart
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
          replacement: "${1}.holdfast-nodes.{{ $.Release.Namespace }}.svc:{{ $port }}"
    {{- end }}
{{- if .Values.worker.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: holdfast-worker
  namespace: {{ quote .Release.Namespace }}
  {{- include "holdfast.monitoringLabels" . | nindent 2 }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast-worker}
  podMetricsEndpoints:
    - port: http
      {{- include "holdfast.scrapeSettings" . | nindent 6 }}
        - {action: replace, targetLabel: job, replacement: holdfast-worker}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- end }}
{{- if .Values.monitoring.prometheusRule.enabled }}
{{- $rules := .Files.Get "files/prometheus-rules.yaml" | fromYaml }}
{{- range $rules.groups }}
  {{- range .rules }}
    {{- include "holdfast.routeAlert" (dict "root" $ "rule" .) }}
    {{- include "holdfast.linkRunbook" (dict "root" $ "rule" .) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
  namespace: {{ quote .Release.Namespace }}
  {{- include "holdfast.monitoringLabels" . | nindent 2 }}
spec:
  groups:
    {{- toYaml $rules.groups | nindent 4 }}
{{- end }}
