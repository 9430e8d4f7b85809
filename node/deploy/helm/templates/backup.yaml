{{- if .Values.backup.enabled }}
{{- $selector := include "quorate.selector" (list . "backup") }}
{{- if not .Values.backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "quorate.metadata" (list . "-backup") | nindent 2 }}
  # Backups must survive the removal of the release.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ include "quorate.backupSize" . }}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "quorate.metadata" (list . "-backup") | nindent 2 }}
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
      - name: backup
        {{- include "quorate.container" . | nindent 8 }}
        command:
        - quoratectl
        - snapshot
        - save
        - /backups
        - --endpoints=https://{{ include "quorate.host" . }}:2379
        - --every={{ .Values.backup.every }}
        - --keep={{ .Values.backup.keep }}
        {{- with .Values.backup.resources }}
        resources: {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - name: backups
          mountPath: /backups
        - name: certs
          mountPath: /certs
          readOnly: true
      volumes:
      {{- include "quorate.certsVolume" . | nindent 6 }}
      - name: backups
        persistentVolumeClaim:
          claimName: {{ .Values.backup.existingClaim | default (printf "%s-backup" (include "quorate.name" .)) | quote }}
{{- end }}
