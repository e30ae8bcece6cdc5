# Three nodes with TLS, for Kubernetes 1.31 or later. Follow docs/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: holdfast  # also in the certificate
resources: [services.yaml, statefulset.yaml, disruption-budget.yaml]
images:
  - name: holdfast
    newName: registry.example.com/holdfast
    newTag: 0.6.0
