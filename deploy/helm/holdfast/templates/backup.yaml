{{- if .Values.backup.enabled }}
{{- $tls := dict "root" . "folder" "/etc/holdfast/tls" "user" "backup" "tlsSecretName" .Values.backup.tlsSecretName }}
# A daily backup, with retention (see docs/operations/backup.md). Build the image with --build-arg PACKAGES=s3fs, then:
#   kubectl create secret generic holdfast-backup-tls --from-file certs/ca.crt,certs/backup.crt,certs/backup.key,backup.secret
#   kubectl create secret generic holdfast-backup-store --from-env-file store.env
#   kubectl apply -f deploy/backup/cronjob.yaml     # without Helm
apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-backup
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast-backup}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 21600
      template:
        {{- include "holdfast.podMetadata" (dict "root" . "name" "holdfast-backup") | nindent 8 }}
        spec:
          restartPolicy: Never
          {{- include "holdfast.serviceAccount" . | nindent 10 }}
          {{- include "holdfast.clientPodSettings" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "holdfast.image" . | nindent 14 }}
              command: [holdfast, backup, create, {{ quote .Values.backup.location }}, --keep, {{ quote .Values.backup.keep }}, --timeout, 1m,
                        --key-file, /etc/holdfast/tls/backup.secret]
              env:
                - {name: HOLDFAST_ENDPOINTS, value: "holdfast.{{ .Release.Namespace }}.svc:7400,holdfast-nodes.{{ .Release.Namespace }}.svc:7400"}
                {{- include "holdfast.tls.env" $tls | nindent 16 }}
              {{- with .Values.backup.storeSecretName }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              resources:
                {{- toYaml .Values.backup.resources | nindent 16 }}
              {{- include "holdfast.containerSecurity" . | nindent 14 }}
              volumeMounts:
                - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
                {{- include "holdfast.tls.mounts" $tls | indent 16 }}
          volumes:
            {{- include "holdfast.tls.volumes" $tls | indent 12 }}
            - name: tls
              secret: {secretName: {{ quote .Values.backup.secretName }}, defaultMode: 0440}
{{- end }}
