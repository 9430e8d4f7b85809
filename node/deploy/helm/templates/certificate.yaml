{{- if .Values.tls.issuerRef.name }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "quorate.tlsSecret" . | quote }}
  issuerRef: {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  # The wildcard covers members that are added later.
  dnsNames:
  - {{ include "quorate.host" . }}
  - "*.{{ include "quorate.domain" . }}"
  - localhost
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
{{- end }}
