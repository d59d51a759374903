apiVersion: v1
kind: ConfigMap
metadata: {name: nulls, annotations: null, labels: {tier: null}}
