apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "kvasir.selector" (dict "root" . "role" "") | nindent 4 }}
spec:
  selector: {{- include "kvasir.selector" (dict "root" . "role" "node") | nindent 4 }}
  ports:
    - {name: grpc, port: 7400}
    - {name: redis, port: 7404}
    - {name: http, port: 7405}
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
      ports: [{port: grpc}, {port: admin}, {port: redis}, {port: http}]
    {{- end }}
{{- end }}
