# A patch must not replace the object that it is for.
apiVersion: v1
kind: Service
metadata: {name: hooks, namespace: shop}
spec: {ports: [{port: 1}]}
