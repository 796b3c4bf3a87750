{{- if or .Values.discovery.enabled .Values.gatewayApi.enabled }}
{{- $name := include "phalanx.name" . }}
{{- /* Releases in different namespaces can have the same name. */}}
{{- $role := printf "%s:%s" .Release.Namespace $name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role | quote }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
rules:
  {{- .Files.Get "rules/discovery.yaml" | trim | nindent 2 }}
  {{- if .Values.gatewayApi.enabled }}
  {{- .Files.Get "rules/gateway-api.yaml" | trim | nindent 2 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role | quote }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
{{- if .Values.gatewayApi.enabled }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: {{ .Values.gatewayApi.className | quote }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
spec:
  controllerName: {{ .Values.gatewayApi.controller | quote }}
{{- end }}
