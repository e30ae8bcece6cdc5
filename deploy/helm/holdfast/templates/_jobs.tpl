{{/*
The parts of the three Jobs: bootstrap, preflight and roll. Each runs files/TASK.py under its own service account.
These templates take a dictionary with `root`, `task` and, for a hook, `annotations`.
*/}}

{{/*
The name of this revision's bootstrap Job, or nothing if it has none. It takes the root context.

Helm and Flux retry a failed installation as an upgrade, so upgrades have the Job until the bootstrap is done. It gets
a new name each time, because a Job cannot be changed. Safety does not depend on the lookup, which Argo CD cannot
evaluate: the script decides.
*/}}
{{- define "holdfast.job.bootstrapName" -}}
{{- if .Values.bootstrap.enabled }}
  {{- if .Release.IsInstall -}}
    holdfast-bootstrap
  {{- else if lookup "v1" "ConfigMap" .Release.Namespace "holdfast-record" | dig "data" "bootstrap" "" | ne "done" -}}
    holdfast-bootstrap-{{ .Release.Revision }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "holdfast.job.metadata" -}}
metadata:
  name: {{ .name | default (print "holdfast-" .task) }}
  namespace: {{ quote .root.Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast-{{ .task }}}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* The service account, its binding to the Role of the same name, and the scripts. */}}
{{- define "holdfast.job.support" -}}
apiVersion: v1
kind: ServiceAccount
{{ include "holdfast.job.metadata" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "holdfast.job.metadata" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-{{ .task }}}
subjects:
  - {kind: ServiceAccount, name: holdfast-{{ .task }}}
---
apiVersion: v1
kind: ConfigMap
{{ include "holdfast.job.metadata" . }}
data:
  {{- range list .task "cluster" }}
  {{ . }}.py: |
    {{- $.root.Files.Get (printf "files/%s.py" .) | trim | nindent 4 }}
  {{- end }}
{{- end }}

{{/* The pod template. It also takes `secret`, `restartPolicy` and `env`. */}}
{{- define "holdfast.job.template" -}}
{{- $tls := dict "root" .root "folder" "/etc/holdfast/tls" "optional" true -}}
template:
  {{- include "holdfast.podMetadata" (dict "root" .root "name" (print "holdfast-" .task)) | nindent 2 }}
  spec:
    restartPolicy: {{ .restartPolicy | default "Never" }}
    serviceAccountName: holdfast-{{ .task }}
    {{- include "holdfast.clientPodSettings" .root | nindent 4 }}
    containers:
      - name: {{ .task }}
        {{- include "holdfast.image" .root | nindent 8 }}
        command: [python, /etc/holdfast/scripts/{{ .task }}.py]
        terminationMessagePolicy: FallbackToLogsOnError
        env:
          - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          {{- include "holdfast.tls.env" $tls | nindent 10 }}
          {{- range $name, $value := .env }}
          - {name: {{ $name }}, value: {{ quote $value }}}
          {{- end }}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          limits: {memory: 512Mi}
        {{- include "holdfast.containerSecurity" . | nindent 8 }}
        volumeMounts:
          - {name: scripts, mountPath: /etc/holdfast/scripts, readOnly: true}
          - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
          {{- include "holdfast.tls.mounts" $tls | indent 10 }}
    volumes:
      {{- include "holdfast.tls.volumes" $tls | indent 6 }}
      - name: scripts
        configMap: {name: holdfast-{{ .task }}}
      - name: tls  # optional, because the Job may have nothing to ask the nodes
        secret: {secretName: {{ .secret | default .root.Values.tls.secretName | quote }}, defaultMode: 0440, optional: true}
{{- end }}

{{/* The spec of the Job holdfast-roll, which the hook and roll.sh share. It takes the root context. */}}
{{- define "holdfast.job.roll" -}}
{{- $env := dict "WAIT_S" (int .Values.roll.waitSeconds) "ZONE_LABEL" (ternary .Values.zones.topologyKey "" .Values.zones.enabled) -}}
{{- $_ := set $env "BOOTSTRAP_JOB" (include "holdfast.job.bootstrapName" .) -}}
backoffLimit: 0
podFailurePolicy:
  rules:
    - action: Ignore  # if this pod is itself evicted, another one continues
      onPodConditions: [{type: DisruptionTarget, status: "True"}]
{{ include "holdfast.job.template" (dict "root" . "task" "roll" "env" $env) }}
{{- end }}
