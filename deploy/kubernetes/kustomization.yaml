# Three nodes with TLS, for Kubernetes 1.31 or later. Follow docs/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: holdfast  # also in the certificate
resources: [bootstrap.yaml, roll.yaml, services.yaml, statefulset.yaml, disruption-budget.yaml]
images:
  - name: holdfast
    newName: registry.example.com/holdfast
    newTag: 0.8.0
patches:
  # A Job cannot be changed, so it has to be gone before you apply another image.
  - target: {kind: Job, name: holdfast-bootstrap}
    patch: '[{"op": "add", "path": "/spec/ttlSecondsAfterFinished", "value": 0}]'
