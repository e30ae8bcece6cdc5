{{/*
Where pods find their certificate and the CAs that they trust.

These templates take a dictionary with `root` and `folder`, where the pod's own secret is mounted. For workers and
backups, it also has `user`, after whom the files in that secret are named, and their `tlsSecretName`.
No mount has a subPath, which would miss renewals.
*/}}

{{- define "holdfast.tls.caFile" -}}
{{- if (.root.Values.tls.caBundle).configMapName -}}
/etc/holdfast/ca/{{ include "holdfast.tls.caKey" .root }}
{{- else -}}
{{ ternary .folder "/etc/holdfast/issued" (empty .tlsSecretName) }}/ca.crt
{{- end }}
{{- end }}

{{/* It takes the root context. */}}
{{- define "holdfast.tls.caKey" -}}
{{ .Values.tls.caBundle.key | default "ca.crt" }}
{{- end }}

{{/* The variables of the command line and the worker. */}}
{{- define "holdfast.tls.env" -}}
{{- $file := ternary (print .folder "/" (.user | default "tls")) "/etc/holdfast/issued/tls" (empty .tlsSecretName) -}}
- {name: HOLDFAST_TLS_CA, value: {{ include "holdfast.tls.caFile" . }}}
- {name: HOLDFAST_TLS_CERT, value: {{ $file }}.crt}
- {name: HOLDFAST_TLS_KEY, value: {{ $file }}.key}
{{- end }}

{{/* The mounts and the volumes besides that of the pod's own secret. */}}
{{- define "holdfast.tls.mounts" -}}
{{- if (.root.Values.tls.caBundle).configMapName }}
- {name: ca, mountPath: /etc/holdfast/ca, readOnly: true}
{{- end }}
{{- if .tlsSecretName }}
- {name: issued, mountPath: /etc/holdfast/issued, readOnly: true}
{{- end }}
{{- end }}

{{- define "holdfast.tls.volumes" -}}
{{- with (.root.Values.tls.caBundle).configMapName }}
- name: ca
  configMap: {name: {{ quote . }}, optional: {{ $.optional | default false }}}
{{- end }}
{{- with .tlsSecretName }}
- name: issued
  secret: {secretName: {{ quote . }}, defaultMode: 0440}
{{- end }}
{{- end }}
