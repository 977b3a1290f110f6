#!/bin/sh
# Replaces the outdated pods of kubernetes.yaml, and waits until all pods are ready.
# Arguments such as --namespace are passed to kubectl. It is safe to run this again.
#
# Pods are evicted, not deleted, so Kubernetes applies the disruption budget: it refuses to
# stop a ready node while another node is not ready.
set -eu

deadline=$(($(date +%s) + 1800))
namespace=$(kubectl "$@" get statefulset/hraftd --output 'jsonpath={.metadata.namespace}')
fields='{.metadata.generation},{.status.observedGeneration},{.status.updateRevision}'
fields="$fields,{.spec.replicas},{.status.updatedReplicas},{.status.readyReplicas}"

while [ "$(date +%s)" -lt "$deadline" ]; do
    state=$(kubectl "$@" get statefulset/hraftd --output "jsonpath=$fields")
    IFS=, read -r generation observed revision replicas updated ready <<END
$state
END
    # Until the controller has seen the latest change, the status describes an earlier one.
    if [ "$observed" = "$generation" ]; then
        echo "of $replicas pods, ${updated:-0} up to date and ${ready:-0} ready"
        outdated=$(kubectl "$@" get pods --output 'jsonpath={.items[*].metadata.name}' \
            --selector "app=hraftd,controller-revision-hash,controller-revision-hash!=$revision")
        if [ -z "$outdated" ] && [ "$updated,$ready" = "$replicas,$replicas" ]; then
            exit 0
        fi
        for pod in $outdated; do
            # If the budget refuses, kubectl says so, and the next round tries again.
            printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' "$pod" |
                kubectl "$@" create --filename - \
                    --raw "/api/v1/namespaces/$namespace/pods/$pod/eviction" >/dev/null || true
        done
    fi
    sleep 2
done
echo "timed out after 30 minutes; see: kubectl get pods --selector app=hraftd" >&2
exit 1
