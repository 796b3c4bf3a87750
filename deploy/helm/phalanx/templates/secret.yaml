{{- if not .Values.existingSecret }}
{{- $name := include "phalanx.name" . }}
{{- $known := dig "data" "join-secret" "" (lookup "v1" "Secret" .Release.Namespace $name) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
  annotations:
    # A reinstalled release needs this secret to reuse the old volumes.
    helm.sh/resource-policy: keep
data:
  {{- if .Values.joinSecret }}
  join-secret: {{ .Values.joinSecret | b64enc | quote }}
  {{- else }}
  join-secret: {{ $known | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
