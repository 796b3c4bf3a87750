image:
  repository: phalanx
  # Defaults to the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Three nodes tolerate one failure, and five tolerate two. At most five vote (settings.voters_max).
replicas: 3

# The Service through which clients reach the gateway.
service:
  type: LoadBalancer
  annotations: {}
  http: 80
  https: 443
  # Local preserves the client's source IP.
  externalTrafficPolicy: Local

# The ports of the listeners in settings.tcp. The Service and the NetworkPolicy open them to all.
extraPorts: []

# Lets everyone reach the proxy ports, but only the nodes reach the peer and admin ports. It has no
# effect unless the network plugin of your cluster enforces NetworkPolicies.
networkPolicy:
  enabled: true
  # Other callers of the admin port, such as Prometheus, in the form of a NetworkPolicy's `from`.
  # Probes, `kubectl exec` and `kubectl port-forward` need no entry.
  adminFrom: []
  #  - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  #    podSelector: {matchLabels: {app.kubernetes.io/name: prometheus}}

# Allows the nodes to list and watch the EndpointSlices of all namespaces, for a registry of the
# type kubernetes: see docs/recipes/kubernetes.md.
discovery:
  enabled: false

# Enables the controller for the Gateway API, with its GatewayClass, its RBAC rules and the setting
# http2_plain: see docs/recipes/gateway-api.md. It includes `discovery`, and needs the CRDs of the
# Gateway API. The nodes can then read all Secrets of the cluster.
gatewayApi:
  enabled: false
  # Change both for a second release in the same Kubernetes cluster.
  className: phalanx
  controller: phalanx.internal/gateway

# The volume of each node.
storage:
  # 2Gi for the config and the traffic statistics, 2Gi for the platform's files, and 512Mi for the
  # files of each of eight teams. An upgrade keeps the size: expand the PersistentVolumeClaims.
  size: 8Gi
  # Defaults to the cluster's default StorageClass.
  class: ""

# The secret with which nodes join: at least 32 characters. If empty, the chart generates one.
joinSecret: ""
# The name of an existing Secret with the key join-secret, instead of joinSecret. Argo CD needs
# joinSecret or existingSecret, because it would otherwise generate a new secret at each sync.
existingSecret: ""

# Settings of all nodes, by their names in docs/reference/settings.md. Don't change `admin`,
# because the probes use that port.
settings: {}
#  access_log: stdout
#  log_format: json
#  trusted_proxies: [10.0.0.0/8]

# Must exceed the sum of the settings shutdown_delay and grace.
terminationGracePeriodSeconds: 45
# How long a new pod must be ready, before an upgrade replaces the next one. A new pod has a new
# address, and the DNS of Kubernetes may answer with the old one for 30 seconds.
minReadySeconds: 30

# The node derives connections_max and its memory budgets from the memory limit.
resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 3Gi}

# RuntimeDefault blocks io_uring. Allowing io_uring saves CPU: see docs/recipes/tuning.md.
seccompProfile: {type: RuntimeDefault}

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
