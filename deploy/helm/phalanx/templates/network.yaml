{{- if .Values.networkPolicy.enabled }}
# The probes need no rule, because Kubernetes always lets a machine reach its own pods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "phalanx.name" . }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "phalanx.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Clients, from anywhere.
    - ports:
        - {port: 8080, protocol: TCP}
        - {port: 8443, protocol: TCP}
        {{- range .Values.extraPorts }}
        - {port: {{ int . }}, protocol: TCP}
        {{- end }}
    # The other nodes. gwctl in a pod can also call their admin ports.
    - ports:
        - {port: 7000, protocol: TCP}
        - {port: 7000, protocol: UDP}
        - {port: 9000, protocol: TCP}
      from:
        - podSelector:
            matchLabels: {{- include "phalanx.selector" . | nindent 14 }}
    {{- /* A rule with an empty `from` would allow everyone. */}}
    {{- with .Values.networkPolicy.adminFrom }}
    - ports:
        - {port: 9000, protocol: TCP}
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
