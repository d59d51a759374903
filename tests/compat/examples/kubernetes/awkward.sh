#!/usr/bin/env bash
# Checks that --apply gives the same objects as kubectl, and the same output of the first commands.
set -euo pipefail
# Each file is a path of its own, because kubectl also gets the objects that follow an awkward one.
objects=(awkward/{plain,nulls,nulls-in-lists,nulls-in-metadata,numbers,separators}.yaml)
list() { (IFS=, && echo "$*"); }

if [ $# = 0 ]; then
    work=$(mktemp -d) && trap 'rm -r "$work"' EXIT
    # It is too large for a client-side apply.
    cat >"$work/large.yaml" <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sofas.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {plural: sofas, kind: Sofa, shortNames: [sf], categories: [all]}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, description: $(printf '%0300000dx' 0)}}}]
END
    echo '{"apiVersion": "shop.example/v1", "kind": "Sofa", "metadata": {"name": "large"}}' >"$work/sofa.json"
    "$KVORUM" kubernetes --apply="$(list awkward/crds.yaml "$work"/{large.yaml,sofa.json} "${objects[@]}")" -- bash "$0" "$work"
    exit
fi

work=$1
crds=awkward/crds.yaml,$work/large.yaml
files=$(list "${objects[@]}" "$work/sofa.json")
first_commands() { kubectl get all,shop -o name && kubectl get lp,dk,sf -o name && kubectl api-resources --cached --api-group=shop.example; }
show() { kubectl get -f "$1" -o json --show-managed-fields | grep -vE '^ *"(uid|resourceVersion|creationTimestamp|time|lastTransitionTime)":'; }
# kvorum owns the time that it has moved back.
show_crds() { kubectl get -f "$crds" -o jsonpath='{range .items[*]}{.metadata.annotations}{.metadata.managedFields[?(@.fieldsV1.f:spec)].manager}{.spec}{"\n"}{end}'; }
{ first_commands && show "$files" && show_crds; } >"$work/of-kvorum"

kubectl delete -f "$files"
kubectl apply -f "$files"
rm -r "$KUBECACHEDIR"
{ first_commands && show "$files"; } >"$work/of-kubectl"
kubectl delete -f "$crds"
kubectl apply -f awkward/crds.yaml
kubectl apply --server-side -f "$work/large.yaml"
show_crds >>"$work/of-kubectl"
diff "$work/of-kvorum" "$work/of-kubectl" | cut -c -1000
