# The RBAC rules for a registry of the type kubernetes.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch]
