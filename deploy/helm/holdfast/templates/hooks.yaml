{{- /* The preflight runs before the release's objects exist, so all that it needs is a hook too. */}}
{{- $before := dict
  "helm.sh/hook" "pre-install,pre-upgrade,pre-rollback"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
  "argocd.argoproj.io/hook" "PreSync"
}}
{{- $env := dict
  "REPLICAS" .Values.replicas
  "CLUSTER_ID" .Values.clusterId
  "STORAGE_SIZE" .Values.storage.size
  "STORAGE_CLASS" .Values.storage.className
}}
{{- $job := dict "root" . "task" "preflight" "annotations" $before "env" $env }}
{{- include "holdfast.job.support" $job }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "holdfast.job.metadata" $job }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [holdfast], verbs: [get]}
---
apiVersion: batch/v1
kind: Job
{{ include "holdfast.job.metadata" $job }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600  # an image that cannot be pulled would otherwise keep it pending
  {{- include "holdfast.job.template" $job | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
{{ include "holdfast.job.metadata" (dict "root" $ "task" "roll") }}
  annotations:
    {{- /* Without a bootstrap, new pods wait for the operator, so the installation must not wait for them. */}}
    helm.sh/hook: {{ if .Values.bootstrap.enabled }}post-install,{{ end }}post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    # PostSync would wait until all pods are healthy, and so could never replace a broken one.
    argocd.argoproj.io/hook: Sync
spec:
  {{- include "holdfast.job.roll" . | nindent 2 }}
