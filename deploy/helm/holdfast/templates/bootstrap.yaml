{{- /*
This Job is not a Helm hook: with --wait, post-install hooks run only once the workers are ready, and workers need the
cluster.
*/}}
{{- if include "holdfast.job.bootstrapName" . }}
{{- $job := dict "root" . "task" "bootstrap" "secret" .Values.tls.adminSecretName "restartPolicy" "OnFailure" }}
{{ include "holdfast.job.support" $job }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "holdfast.job.metadata" $job }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-record], verbs: [get, create, patch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-bootstrap], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: [holdfast-1, holdfast-2, holdfast-3], verbs: [get, delete]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [holdfast], verbs: [get]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-holdfast-1, data-holdfast-2, data-holdfast-3]
    verbs: [get]
---
apiVersion: batch/v1
kind: Job
{{ include "holdfast.job.metadata" (merge (dict "name" (include "holdfast.job.bootstrapName" .)) $job) }}
  annotations:
    argocd.argoproj.io/hook: Sync
spec:
  {{- include "holdfast.job.template" $job | nindent 2 }}
{{- end }}
