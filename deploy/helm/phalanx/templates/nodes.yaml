{{- $name := include "phalanx.name" . }}
{{- $domain := printf "%s-nodes.%s.svc" $name .Release.Namespace }}
{{- $replicas := int .Values.replicas }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := dig "spec" "replicas" 0 $installed | int }}
{{- /* Kubernetes refuses a change of volumeClaimTemplates, so an upgrade keeps the size. */}}
{{- $size := .Values.storage.size }}
{{- range dig "spec" "volumeClaimTemplates" (list) $installed }}
{{- $size = .spec.resources.requests.storage }}
{{- end }}
{{- if and (eq $replicas 1) (gt $before 1) }}
{{- fail "One pod is no majority of the voters. First run `gwctl cluster leave` in the other pods, and `kubectl scale --replicas=1`" }}
{{- end }}
{{- $first := list }}
{{- range until (min $replicas 3 | int) }}
{{- $first = append $first (printf "%s-%d.%s:7000" $name . $domain) }}
{{- end }}
{{- /* The data is in a subdirectory, because the volume itself belongs to root and can't be made private.
Load balancers need the time in shutdown_delay to notice that a node stops. */}}
{{- $settings := dict
  "name" "$(POD)"
  "data" "/data/node"
  "proxy" "0.0.0.0:8080"
  "proxy_tls" "0.0.0.0:8443"
  "peer" "0.0.0.0:7000"
  "admin" "0.0.0.0:9000"
  "advertise" (printf "$(POD).%s:7000" $domain)
  "admin_advertise" (printf "$(POD).%s:9000" $domain)
  "bootstrap" "auto"
  "join" $first
  "join_secret_file" "/secrets/join-secret"
  "cluster_size" $replicas
  "shutdown_delay" "5s" }}
{{- if .Values.gatewayApi.enabled }}
{{- $controller := dict
  "controller" .Values.gatewayApi.controller
  "ports" (dict "proxy" (int .Values.service.http) "proxy-tls" (int .Values.service.https))
  "service" (printf "%s/%s" .Release.Namespace $name) }}
{{- $_ := set $settings "gateway_api" $controller }}
{{- /* A GRPCRoute on an HTTP listener needs HTTP/2 without TLS. */}}
{{- $_ := set $settings "http2_plain" true }}
{{- end }}
{{- /* With null, `helm upgrade --reuse-values` unsets a setting. */}}
{{- range $setting, $value := .Values.settings }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $settings $setting $value }}{{ end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "phalanx.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $replicas }}
  # The nodes form the cluster by themselves, in any order.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "phalanx.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "phalanx.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- if or .Values.discovery.enabled .Values.gatewayApi.enabled }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - maxSkew: 1
          topologyKey: {{ $key }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "phalanx.selector" $ | nindent 14 }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {{- toYaml .Values.seccompProfile | nindent 10 }}
      containers:
        - name: gwnode
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- /* For `settings.zone`. Not the default, because a pod without the label has no zone. */}}
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- range $setting, $value := $settings }}
            - {name: PHALANX_{{ $setting | upper }}, value: {{ include "phalanx.setting" $value | quote }}}
            {{- end }}
          ports:
            - {name: http, containerPort: 8080}
            - {name: https, containerPort: 8443}
            - {name: peer, containerPort: 7000}
            - {name: peer-udp, containerPort: 7000, protocol: UDP}
            - {name: admin, containerPort: 9000}
          # The pod is ready once the node serves clients from a confirmed config.
          readinessProbe:
            exec: {command: [/gwnode, health]}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # The admin port opens when the node has read its data and is in a cluster.
          startupProbe:
            tcpSocket: {port: admin}
            periodSeconds: 1
            failureThreshold: 600
          # An HTTP probe, because the kernel accepts TCP connections even if the process hangs.
          livenessProbe:
            httpGet: {path: /healthz, port: admin, scheme: HTTPS}
            timeoutSeconds: 5
            periodSeconds: 10
            failureThreshold: 6
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: {{ .Values.existingSecret | default $name }}, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $size }}
