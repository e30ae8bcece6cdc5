{{/*
What the pods of the chart have in common.

With --reuse-values, Helm leaves out the values that were added after the installed version, so they may be missing.
*/}}

{{- define "holdfast.image" -}}
image: {{ .Values.image.repository }}:{{ .imageTag | default .Values.image.tag | default .Chart.AppVersion }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}

{{- define "holdfast.anyAddress" -}}
{{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- end }}

{{/* The HTTP port of each process, by its name in the headless service. `auto` counts as one process. */}}
{{- define "holdfast.httpPorts" -}}
https: 7500
{{- range untilStep 1 (int .Values.processes) 1 }}
https-{{ add1 . }}: {{ add 7500 . }}
{{- end }}
{{- end }}

{{/* It takes a dictionary with `root` and `name`. */}}
{{- define "holdfast.podMetadata" -}}
metadata:
  labels:
    {{- merge (dict "app.kubernetes.io/name" .name) .root.Values.podLabels | toYaml | nindent 4 }}
  {{- with .root.Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* The settings of every pod but the nodes'. Rules that keep nodes apart would leave no machine for these pods. */}}
{{- define "holdfast.clientPodSettings" -}}
{{ include "holdfast.podSettings" . }}
{{- with (.Values.affinity).nodeAffinity }}
affinity:
  nodeAffinity:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{/* The affinity of the nodes' pods: the user's rules, and the chart's own. */}}
{{- define "holdfast.nodePodAffinity" -}}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app.kubernetes.io/name" "holdfast")) }}
{{- $strength := .Values.separateMachines | default "required" }}
{{- $term := ternary $apart (dict "weight" 100 "podAffinityTerm" $apart) (eq $strength "required") }}
{{- $list := print $strength "DuringSchedulingIgnoredDuringExecution" }}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $terms := append (dig "podAntiAffinity" $list list $affinity) $term }}
{{- mergeOverwrite $affinity (dict "podAntiAffinity" (dict $list $terms)) | toYaml }}
{{- end }}

{{- define "holdfast.serviceAccountName" -}}
{{- with .Values.serviceAccount }}{{ .name | default (ternary "holdfast" "" (.create | default false)) }}{{ end }}
{{- end }}

{{/* The account of the pods that do not call Kubernetes. */}}
{{- define "holdfast.serviceAccount" -}}
automountServiceAccountToken: false
{{- with include "holdfast.serviceAccountName" . }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "holdfast.podSettings" -}}
enableServiceLinks: false  # they would add variables named HOLDFAST_*
securityContext:
  runAsNonRoot: true
  {{- /* `platform` and null both become 0. Helm 4.2 ignores a null in a parent chart, so null alone would not do. */}}
  {{- with int .Values.userId }}
  runAsUser: {{ . }}
  runAsGroup: {{ . }}
  fsGroup: {{ . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch  # or every start would open the data to the group
  seccompProfile: {type: RuntimeDefault}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $key }}
{{ $key }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "holdfast.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
