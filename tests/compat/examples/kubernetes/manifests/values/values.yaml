replicas: 2 # This is no manifest, so it causes a warning.
