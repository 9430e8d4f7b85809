{{- $name := include "quorate.name" . }}
{{- $selector := include "quorate.selector" (list . "scaler") }}
{{- define "quorate.scalerContainer" -}}
{{ include "quorate.container" . }}
resources:
  requests:
    cpu: 10m
    memory: 32Mi
  limits:
    memory: 128Mi
volumeMounts:
- name: certs
  mountPath: /certs
  readOnly: true
command:
- quoratectl
- kubernetes
- scale
- {{ include "quorate.name" . }}
- --domain={{ include "quorate.domain" . }}
- --replicas={{ .Values.replicas }}
{{- end -}}
# The scaler writes `state: new` here if it finds no sign of an earlier cluster. Only then may the first pod create one.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "quorate.metadata" (list . "-bootstrap") | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "quorate.metadata" (list . "-scaler") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "quorate.metadata" (list . "-scaler") | nindent 2 }}
rules:
- apiGroups: [apps]
  resources: [statefulsets/scale]
  resourceNames: [{{ $name }}]
  verbs: [get, patch]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ $name }}-cluster]
  verbs: [get, create, patch]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ $name }}-bootstrap]
  verbs: [get, patch]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames:
  {{- range untilStep 1 7 1 }}
  - data-{{ $name }}-{{ . }}
  {{- end }}
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "quorate.metadata" (list . "-scaler") | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-scaler
subjects:
- kind: ServiceAccount
  name: {{ $name }}-scaler
  namespace: {{ .Release.Namespace | quote }}
---
# The scaler is a Deployment and not a Helm hook, so that it also works with `helm template`, and resumes by itself after
# an interrupted upgrade.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "quorate.metadata" (list . "-scaler") | nindent 2 }}
spec:
  replicas: 1
  # Two scalers with different targets would undo each other's steps.
  strategy:
    type: Recreate
  # New members may need a long time to copy a large store.
  progressDeadlineSeconds: 3600
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-scaler
      # The init container exits when the cluster has its size, so `helm --wait` and `kubectl rollout status` wait for that.
      initContainers:
      - name: scale
        {{- include "quorate.scalerContainer" . | nindent 8 }}
      containers:
      - name: watch
        {{- include "quorate.scalerContainer" . | nindent 8 }}
        - --watch
      volumes:
      {{- include "quorate.certsVolume" . | nindent 6 }}
