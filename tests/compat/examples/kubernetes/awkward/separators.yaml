apiVersion: v1
kind: ConfigMap
metadata: {name: separators}
data: {text: "\L \P \b \f \e"}
