# A three-member cluster for applications that run in Kubernetes. It uses the namespace `quorate`. To use another
# namespace, replace its name throughout this file. Clients connect to https://quorate.quorate.svc:2379 with the
# certificate from the secret.
#   node/deploy/certs.sh certs quorate.quorate.svc quorate-{0,1,2}.quorate.quorate.svc
#   kubectl create namespace quorate
#   kubectl --namespace quorate create secret generic quorate-tls --from-file certs/ca.crt --from-file certs/tls.crt \
#     --from-file certs/tls.key
#   kubectl apply --filename node/deploy/statefulset.yaml
apiVersion: v1
kind: Service
metadata:
  name: quorate
  namespace: quorate
  labels: &labels
    app.kubernetes.io/name: quorate
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: *labels
  ports:
  - name: client
    port: 2379
  - name: peer
    port: 2380
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  namespace: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  namespace: quorate
  labels: &labels
    app.kubernetes.io/name: quorate
spec:
  replicas: 3
  serviceName: quorate
  # The first start waits for all members.
  podManagementPolicy: Parallel
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels: *labels
            topologyKey: kubernetes.io/hostname
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: quorate
        image: quorate
        imagePullPolicy: IfNotPresent
        command:
        - quorate
        - --name=$(POD_NAME)
        - --data-dir=/data/member
        - --initial-cluster=quorate-0=https://quorate-0.quorate.quorate.svc:2380,quorate-1=https://quorate-1.quorate.quorate.svc:2380,quorate-2=https://quorate-2.quorate.quorate.svc:2380
        - --initial-advertise-peer-urls=https://$(POD_NAME).quorate.quorate.svc:2380
        - --listen-peer-urls=https://0.0.0.0:2380
        - --advertise-client-urls=https://$(POD_NAME).quorate.quorate.svc:2379
        - --listen-client-urls=https://0.0.0.0:2379
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --cert-file=/certs/tls.crt
        - --key-file=/certs/tls.key
        - --trusted-ca-file=/certs/ca.crt
        - --client-cert-auth=true
        - --peer-cert-file=/certs/tls.crt
        - --peer-key-file=/certs/tls.key
        - --peer-trusted-ca-file=/certs/ca.crt
        - --peer-client-cert-auth=true
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        - name: metrics
          containerPort: 2381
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
          # DNS caches keep a pod's old address for up to 30 s, and the next member must not stop before that. This does
          # not delay clients, because the Service also lists pods that are not ready.
          initialDelaySeconds: 35
          periodSeconds: 5
          timeoutSeconds: 15
        resources:
          requests:
            cpu: 200m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        volumeMounts:
        - name: data
          mountPath: /data
        - name: certs
          mountPath: /certs
          readOnly: true
      volumes:
      - name: certs
        secret:
          secretName: quorate-tls
          defaultMode: 0440
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests:
          # This fits the default quota of 2 GiB. Allow three times the quota, plus 1 GiB.
          storage: 8Gi
