# Generated from deploy/helm/holdfast by `make manifests`.
# A daily backup, with retention (see docs/operations/backup.md). Build the image with --build-arg PACKAGES=s3fs, then:
#   kubectl create secret generic holdfast-backup-tls --from-file certs/ca.crt,certs/backup.crt,certs/backup.key,backup.secret
#   kubectl create secret generic holdfast-backup-store --from-env-file store.env
#   kubectl apply -f deploy/backup/cronjob.yaml     # without Helm
apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-backup
  namespace: "holdfast"
  labels: {app.kubernetes.io/name: holdfast-backup}
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: holdfast-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false  # they would add variables named HOLDFAST_*
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch  # or every start would open the data to the group
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: registry.example.com/holdfast:0.8.0
              command: [holdfast, backup, create, "s3://BUCKET/holdfast", --keep, "14", --timeout, 1m,
                        --key-file, /etc/holdfast/tls/backup.secret]
              env:
                - {name: HOLDFAST_ENDPOINTS, value: "holdfast.holdfast.svc:7400,holdfast-nodes.holdfast.svc:7400"}
                - {name: HOLDFAST_TLS_CA, value: /etc/holdfast/tls/ca.crt}
                - {name: HOLDFAST_TLS_CERT, value: /etc/holdfast/tls/backup.crt}
                - {name: HOLDFAST_TLS_KEY, value: /etc/holdfast/tls/backup.key}
              envFrom:
                - secretRef: {name: "holdfast-backup-store"}
              resources:
                limits:
                  memory: 512Mi
                requests:
                  cpu: 250m
                  memory: 256Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
          volumes:
            - name: tls
              secret: {secretName: "holdfast-backup-tls", defaultMode: 0440}
