apiVersion: shop.example/v1
kind: Lamp
metadata: {name: nulls}
spec: {bulbs: [null, [null, {watts: null}], {}]}
