# A restore into a new volume before the chart is installed. Earlier manuals showed this Job, so it must keep working.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-quorate-0
  labels: {app.kubernetes.io/instance: quorate, app.kubernetes.io/component: member}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 8Gi}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: quorate-restore
spec:
  template:
    spec:
      restartPolicy: OnFailure
      securityContext:
        {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
      - name: restore
        image: registry.example.com/quorate:0.4.0
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        command:
        - quoratectl
        - kubernetes
        - restore
        - quorate
        - /backups/backup-20260131T235959Z-cdf818194e3a8c32.db
        - --domain=quorate-members.quorate.svc
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-quorate-0}}
      - {name: backups, persistentVolumeClaim: {claimName: quorate-backup}}
