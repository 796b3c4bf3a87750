{{- $name := include "phalanx.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector: {{- include "phalanx.selector" . | nindent 4 }}
  ports:
    - {name: http, port: {{ .Values.service.http }}, targetPort: http}
    - {name: https, port: {{ .Values.service.https }}, targetPort: https}
    {{- range .Values.extraPorts }}
    - {name: tcp-{{ int . }}, port: {{ int . }}, targetPort: {{ int . }}, protocol: TCP}
    {{- end }}
---
# A headless Service, through which the nodes find each other even before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "phalanx.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "phalanx.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 7000, targetPort: peer}
    - {name: peer-udp, port: 7000, targetPort: peer-udp, protocol: UDP}
    - {name: admin, port: 9000, targetPort: admin}
