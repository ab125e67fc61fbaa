apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "kvasir.selector" (dict "root" . "role" "") | nindent 4 }}
spec:
  selector: {{- include "kvasir.selector" (dict "root" . "role" "node") | nindent 4 }}
  # Without appProtocol, a service mesh takes the name of a port for its protocol, and cannot pass on TLS or Kvasir's own frames.
  ports:
    - {name: grpc, port: 7400, appProtocol: tcp}
    - {name: redis, port: 7404, appProtocol: tcp}
    - {name: http, port: 7405{{ if .Values.tls.enabled }}, appProtocol: tcp{{ end }}}
    - {name: redis-sentinel, port: 7406, appProtocol: tcp}
    - {name: redis-cluster, port: 7407, appProtocol: tcp}
{{- with .Values.externalService.type }}
{{- if and (or $.Values.networkPolicy.enabled (not $.Values.tls.enabled)) (not $.Values.networkPolicy.from) }}
{{- fail "the NetworkPolicy would keep the clients of externalService out: name them in networkPolicy.from" }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-external
  labels: {{- include "kvasir.selector" (dict "root" $ "role" "") | nindent 4 }}
  annotations: {{ toJson $.Values.externalService.annotations }}
spec:
  type: {{ . }}
  # It keeps the addresses of clients, for the NetworkPolicy.
  externalTrafficPolicy: Local
  selector: {{- include "kvasir.selector" (dict "root" $ "role" "node") | nindent 4 }}
  ports: [{name: grpc, port: 7400, appProtocol: tcp}]
{{- end }}
{{- if or .Values.networkPolicy.enabled (not .Values.tls.enabled) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "kvasir.selector" (dict "root" . "role" "") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "kvasir.selector" (dict "root" . "role" "") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {}}]
    {{- with .Values.networkPolicy.from }}
    - from: {{ toJson . }}
      ports: [{port: grpc}, {port: admin}, {port: redis}, {port: http}, {port: redis-sentinel}, {port: redis-replica}, {port: redis-cluster}]
    {{- end }}
{{- end }}
