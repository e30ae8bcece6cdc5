#!/bin/sh
# Replaces the pods that do not run the StatefulSet's current template, one at a time, and waits for each.
# It evicts them, so the disruption budget decides: while a pod is not ready, no other one is stopped.
# It may be interrupted and run again. Variables: NAMESPACE, and WAIT_S, how long to wait for one step.
set -eu
namespace=${NAMESPACE:-holdfast}
wait_s=${WAIT_S:-900}

of_set() { kubectl -n "$namespace" get statefulset holdfast -o "jsonpath={$1}"; }
pods() {
  kubectl -n "$namespace" get pods -l "app.kubernetes.io/name=holdfast,$1" -o 'jsonpath={.items[*].metadata.name}'
}

# await WHAT COMMAND...: retries the command until it succeeds.
await() {
  what=$1 end=$(($(date +%s) + wait_s))
  shift
  until "$@"; do
    if [ "$(date +%s)" -ge "$end" ]; then
      echo "After $wait_s s, $what. No further pod is stopped. Repair the pods that are not ready, and run this again." >&2
      [ -z "$refusal" ] || echo "$refusal" >&2
      kubectl -n "$namespace" get pods -l app.kubernetes.io/name=holdfast >&2
      exit 1
    fi
    sleep 1
  done
}

is_observed() { [ "$(of_set .status.observedGeneration)" = "$generation" ]; }
is_available() { [ "$(of_set .status.availableReplicas)" = "$replicas" ]; }

# If one pod is not ready, the budget allows evicting only that pod.
evict_one() {
  for pod in $outdated; do
    refusal=$(echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$pod\"}}" |
      kubectl create --raw "/api/v1/namespaces/$namespace/pods/$pod/eviction" -f - 2>&1) || continue
    refusal=
    return 0
  done
  return 1
}

is_replaced() {
  state=$(kubectl -n "$namespace" get pod "$pod" --ignore-not-found \
    -o 'jsonpath={.metadata.labels.controller-revision-hash} {.status.conditions[?(@.type=="Ready")].status}')
  [ "$state" = "$revision True" ]
}

refusal=
generation=$(of_set .metadata.generation)
replicas=$(of_set .spec.replicas)
await "the controller has not seen the change" is_observed
revision=$(of_set .status.updateRevision)
# Without the budget, every eviction would be granted.
kubectl -n "$namespace" get poddisruptionbudget holdfast > /dev/null
while outdated=$(pods "controller-revision-hash!=$revision") || exit; [ -n "$outdated" ]; do
  await "no pod may be evicted" evict_one
  echo "Replacing $pod"
  await "$pod is not ready" is_replaced
  sleep "$(of_set .spec.minReadySeconds | grep . || echo 0)"  # the budget does not wait for this
done
await "not all pods are ready" is_available
echo "All $replicas pods are up to date and ready"
