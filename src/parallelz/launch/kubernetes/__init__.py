"""Controllers and engines in the pods of a Kubernetes cluster."""
