{{- range $role := list "node" "orch" }}
{{- $isNode := eq $role "node" }}
{{- $set := ternary $.Values.nodes $.Values.orchestrators $isNode }}
{{- $of := dict "root" $ "role" $role }}
{{- $name := printf "%s-%s" $.Release.Name $role }}
{{- $prefix := printf "KV%s_" (upper $role) }}
{{- $port := ternary 7400 7390 $isNode }}
{{- $tls := $.Values.tls }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kvasir.selector" $of | nindent 4 }}
spec:
  replicas: {{ int $set.replicas }}
  serviceName: {{ $name }}
  # After a full stop, no Pod gets ready before the others run.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "kvasir.selector" $of | nindent 6 }}
      # A selector cannot change. This label lets further sets have nodes behind the same Services.
      kvasir.io/set: {{ $name }}
  template:
    metadata:
      labels: {{- include "kvasir.selector" $of | nindent 8 }}
        kvasir.io/set: {{ $name }}
      annotations:
        kvasir.io/settings: {{ include (print "kvasir.kv" $role) $ | sha256sum | quote }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with $set.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with $set.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      {{- if $.Values.onePerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "kvasir.selector" $of | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "kvasir.selector" $of | nindent 14 }}
        {{- if $.Values.nodes.zones }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          minDomains: {{ int $.Values.nodes.zones }}
          labelSelector:
            matchLabels: {{- include "kvasir.selector" $of | nindent 14 }}
        {{- end }}
      containers:
        - name: kv{{ $role }}
          image: {{ quote $.Values.image }}
          command: [/bin/kv{{ $role }}, --config, /etc/kvasir/config/kv{{ $role }}.yaml]
          env:
            - {name: {{ $prefix }}NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- if $isNode }}
            {{- $host := printf "$(KVNODE_NAME).%s" (include "kvasir.domain" $of) }}
            - {name: KVNODE_ADVERTISE, value: "{{ $host }}:7400"}
            - {name: KVNODE_ADMIN_ADVERTISE, value: "{{ $host }}:7401"}
            - {name: KVNODE_GOSSIP_ADVERTISE, value: "{{ $host }}:7402"}
            {{- if $set.zones }}
            - {name: KVNODE_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- end }}
            # For kubectl exec POD -- kvctl.
            - {name: KVCTL_ENDPOINTS, value: $(KVNODE_ADVERTISE)}
            {{- if $tls.enabled }}
            - {name: KVCTL_TLS_CERT, value: /etc/kvasir/tls/tls.crt}
            - {name: KVCTL_TLS_KEY, value: /etc/kvasir/tls/tls.key}
            - {name: KVCTL_TLS_CA, value: /etc/kvasir/tls/ca.crt}
            {{- end }}
            {{- end }}
            {{- if $tls.enabled }}
            - {name: {{ $prefix }}GOSSIP_KEY, valueFrom: {secretKeyRef: {name: {{ quote $tls.gossipSecret }}, key: key}}}
            {{- end }}
          {{- if and $isNode $.Values.nodes.envSecret }}
          envFrom: [{secretRef: {name: {{ quote $set.envSecret }}}}]
          {{- end }}
          ports:
            - {name: grpc, containerPort: {{ $port }}}
            - {name: admin, containerPort: {{ add1 $port }}}
            {{- if $isNode }}
            - {name: redis, containerPort: 7404}
            - {name: http, containerPort: 7405}
            {{- end }}
          resources:
            requests: {cpu: {{ quote $set.cpu }}, memory: {{ $set.memory }}}
            limits: {memory: {{ $set.memory }}}
          # A start replays the log. Liveness never depends on other Pods, or one failure would restart all of them.
          startupProbe: {httpGet: {path: /livez, port: admin}, periodSeconds: 2, failureThreshold: 900}
          livenessProbe: {httpGet: {path: /livez, port: admin}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 2, timeoutSeconds: 3}
          {{- if $isNode }}
          # Meanwhile the Service stops sending new connections here.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          {{- end }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/kvasir/config, readOnly: true}
            {{- if $tls.enabled }}
            - {name: tls, mountPath: /etc/kvasir/tls, readOnly: true}
            {{- end }}
            {{- if and $isNode $.Values.nodes.backupClaim }}
            - {name: backups, mountPath: /mnt/backups}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $.Release.Name }}-config}}
        {{- if $tls.enabled }}
        - {name: tls, secret: {secretName: {{ quote $tls.secret }}, defaultMode: 288}} # 0440
        {{- end }}
        {{- if and $isNode $.Values.nodes.backupClaim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote $set.backupClaim }}}}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $set.storage }}}}
        {{- with $set.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "kvasir.selector" $of | nindent 4 }}
spec:
  clusterIP: None
  # Pods get ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {{- include "kvasir.selector" $of | nindent 4 }}
  ports:
    - {name: grpc, port: {{ $port }}}
    - {name: admin, port: {{ add1 $port }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "kvasir.selector" $of | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvasir.selector" $of | nindent 6 }}
{{- end }}
