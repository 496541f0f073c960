apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: parallelz
rules:
- apiGroups: [batch]
  resources: [jobs]
  verbs: [create, get, list, delete]
- apiGroups: [""]
  resources: [secrets]
  verbs: [create, get, patch, delete]
- apiGroups: [""]
  resources: [pods, pods/log, events]
  verbs: [get, list]
- apiGroups: [""]
  resources: [pods/portforward]  # only for a controller in a pod
  verbs: [create]
