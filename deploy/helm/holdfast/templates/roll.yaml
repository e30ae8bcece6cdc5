{{- $job := dict "root" . "task" "roll" }}
{{- include "holdfast.job.support" $job }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "holdfast.job.metadata" $job }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [holdfast], verbs: [get]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], resourceNames: [holdfast], verbs: [get]}
  {{- with include "holdfast.job.bootstrapName" . }}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [{{ . }}], verbs: [get]}
  {{- end }}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-record], verbs: [get, create, patch]}
  # There are spare names, so that you can raise `replicas` without Helm.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
    resourceNames: &pods
      {{- range until (int (max 16 .Values.replicas)) }}
      - holdfast-{{ add1 . }}
      {{- end }}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: *pods}
---
# This never runs by itself. It is the template from which roll.sh creates its Job.
apiVersion: batch/v1
kind: CronJob
{{ include "holdfast.job.metadata" $job }}
spec:
  suspend: true
  schedule: "@yearly"
  jobTemplate:
    spec:
      {{- include "holdfast.job.roll" . | nindent 6 }}
{{- if .Values.zones.enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-zones-{{ .Release.Namespace }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-zones-{{ .Release.Namespace }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-zones-{{ .Release.Namespace }}}
subjects:
  - {kind: ServiceAccount, name: holdfast-roll, namespace: {{ quote .Release.Namespace }}}
{{- end }}
