# The RBAC rules for a registry with gateway_api, in addition to discovery.yaml.
# The controller asks only for TLS Secrets, but RBAC can't limit a rule to one type.
- apiGroups: [""]
  resources: [configmaps, namespaces, secrets, services]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources:
    - backendtlspolicies
    - gatewayclasses
    - gateways
    - grpcroutes
    - httproutes
    - referencegrants
    - tlsroutes
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources:
    - backendtlspolicies/status
    - gatewayclasses/status
    - gateways/status
    - grpcroutes/status
    - httproutes/status
    - tlsroutes/status
  verbs: [update]
