{{- $name := include "quorate.name" . }}
{{- $selector := include "quorate.selector" (list . "member") }}
{{- /* After `helm upgrade --reuse-values` from an earlier chart, any of these values may be missing. */}}
{{- $archive := .Values.archive | default dict }}
{{- $account := .Values.serviceAccount | default dict }}
{{- $accountName := $account.name | default (and $account.create $name) }}
{{- if and $account.annotations (not $account.create) }}
{{- fail "serviceAccount.annotations needs serviceAccount.create=true, because the chart does not change an existing account" }}
{{- end }}
{{- if eq (toString $accountName) (printf "%s-scaler" $name) }}
{{- fail "serviceAccount.name must not be the name of the scaler's account" }}
{{- end }}
{{- $hasArchiveFiles := and $archive.url (or $archive.credentialsSecret $archive.caSecret) }}
{{- $reserved := "^--(name|data-dir|wal-dir|config-file|force-new-cluster|discovery.*|initial-(cluster.*|advertise-peer-urls)|advertise-client-urls|listen-.*|max-learners|(peer-)?(cert-file|key-file|trusted-ca-file|client-cert-auth))(=|$)" }}
{{- range .Values.extraArgs }}
{{- if regexMatch $reserved . }}
{{- fail (printf "extraArgs must not contain %s, because the chart manages the members' identity, addresses and files" .) }}
{{- end }}
{{- end -}}
apiVersion: v1
kind: Service
metadata: {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  selector: {{- $selector | nindent 4 }}
  ports:
  - name: client
    port: 2379
---
apiVersion: v1
kind: Service
metadata: {{- include "quorate.metadata" (list . "-members") | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
  - name: client
    port: 2379
  - name: peer
    port: 2380
{{- if $account.create }}
{{- $metadata := include "quorate.metadata" (list . "") | fromYaml }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- set $metadata "name" $accountName | toYaml | nindent 2 }}
  {{- with $account.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  # There is no `replicas` field, because the scaler sets it. A lower number here would delete pods before their members
  # have left the cluster.
  serviceName: {{ $name }}-members
  # A member is not ready until a quorum is running, so pods must not wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with $accountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- $selector | nindent 16 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- $selector | nindent 18 }}
          {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 6 }}
      {{- end }}
      containers:
      - name: quorate
        {{- include "quorate.container" . | nindent 8 }}
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        {{- if .Values.maintenance }}
        # Offline commands need temporary files, and only the volume is writable.
        - name: TMPDIR
          value: /data
        {{- end }}
        # quoratectl adds the member's name, URLs and --initial-cluster flags, and replaces itself with the server.
        command:
        - quoratectl
        - kubernetes
        - start
        - $(POD_NAME)
        - --domain={{ include "quorate.domain" . }}
        - --data-dir=/data/quorate
        - --cluster-id-file=/cluster/id
        {{- if .Values.maintenance }}
        - --maintenance
        {{- end }}
        - --
        - quorate
        - --listen-client-urls=https://0.0.0.0:2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --max-learners=6
        - --cert-file=/certs/tls.crt
        - --key-file=/certs/tls.key
        {{- if .Values.tls.requireClientCertificates }}
        - --trusted-ca-file=/certs/ca.crt
        - --client-cert-auth=true
        {{- end }}
        - --peer-cert-file=/certs/tls.crt
        - --peer-key-file=/certs/tls.key
        - --peer-trusted-ca-file=/certs/ca.crt
        - --peer-client-cert-auth=true
        # Peers are identified by their certificate and not by their address, because DNS lags behind when a pod moves.
        # The name keeps out clients whose certificates come from the same CA.
        - --peer-cert-allowed-hostname={{ $name }}-0.{{ include "quorate.domain" . }}
        - --peer-skip-client-san-verification=true
        {{- if .Values.awaitRestore }}
        - --await-restore
        {{- end }}
        {{- if $archive.url }}
        {{- include "quorate.archiveFlags" $archive | nindent 8 }}
        {{- end }}
        {{- range .Values.extraArgs }}
        - {{ quote . }}
        {{- end }}
        ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        - name: metrics
          containerPort: 2381
        {{- if not .Values.maintenance }}
        startupProbe:
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 5
          failureThreshold: 120
        livenessProbe:
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 10
          timeoutSeconds: 15
          failureThreshold: 8
        readinessProbe:
          httpGet:
            path: /readyz
            port: metrics
          periodSeconds: 5
          timeoutSeconds: 15
        {{- end }}
        {{- with .Values.resources }}
        resources: {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - name: data
          mountPath: /data
        - name: certs
          mountPath: /certs
          readOnly: true
        - name: cluster
          mountPath: /cluster
          readOnly: true
        - name: bootstrap
          mountPath: /bootstrap
          readOnly: true
        {{- if $hasArchiveFiles }}
        - name: archive
          mountPath: /archive
          readOnly: true
        {{- end }}
      volumes:
      {{- include "quorate.certsVolume" . | nindent 6 }}
      # The scaler creates this ConfigMap as soon as a cluster exists.
      - name: cluster
        configMap:
          name: {{ $name }}-cluster
          optional: true
      - name: bootstrap
        configMap:
          name: {{ $name }}-bootstrap
          optional: true
      {{- if $hasArchiveFiles }}
      {{- include "quorate.archiveVolume" $archive | nindent 6 }}
      {{- end }}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.persistence.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ include "quorate.volumeSize" . }}
