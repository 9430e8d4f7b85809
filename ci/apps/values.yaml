# The objects of ci/apps/values.py. Together they use every special form of Kubernetes' protobuf: inlined structs,
# quantities, times, zero behind a pointer, negative numbers, binary data and embedded JSON.
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default, namespace: shop}, automountServiceAccountToken: false}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: carts.example.com}
spec:
  group: example.com
  names: {plural: carts, kind: Cart}
  scope: Namespaced
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop, labels: {app: web}}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: registry.example/web:1.4
          ports: [{containerPort: 8080}]
          resources: {limits: {cpu: 500m, memory: 128Mi}}
          readinessProbe: {httpGet: {path: /ready, port: 8080}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web-2, namespace: shop}
spec:
  replicas: 0
  selector: {matchExpressions: [{key: app, operator: Exists}]}
  template:
    metadata: {labels: {app: other}}
    spec: {containers: [{name: c, image: registry.example/other}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: web-1
  namespace: shop
  labels: {app: web, canary: "true", version: "1.10"}
  ownerReferences:
    - {apiVersion: apps/v1, kind: ReplicaSet, name: web-5d8f, uid: 0c1f6a52-7b3e-4c19-9a40-5e2d8f7b6c31, controller: true}
spec:
  hostIPC: true
  securityContext: {runAsUser: 0, supplementalGroups: [0, 7]}
  containers:
    - name: web
      image: registry.example/web:1.4
      args: ["", "--flag: x", "no", "010"]
      envFrom: [{configMapRef: {name: settings, optional: false}}]
      env: [{name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}]
      livenessProbe: {tcpSocket: {port: http}}
  volumes:
    - {name: scratch, emptyDir: {}}
    - {name: settings, configMap: {name: settings}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data:
  script: "#!/bin/sh\n  echo 'Zoë 日本'\n"
  blank-lines: "\n a\n\n"
  controls: "\e[2J\t\r\n\u202e\u2028"
  empty: ""
  "null": "~"
  date: "2026-03-04"
binaryData: {bytes: AP8=, none: ""}
---
{apiVersion: v1, kind: Secret, metadata: {name: token, namespace: shop}, stringData: {key: value}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], csi: {driver: example.com, volumeHandle: disk}}
---
{apiVersion: v1, kind: Node, metadata: {name: node-1}, spec: {podCIDR: 10.1.0.0/24, taints: [{key: a, effect: NoSchedule}]}}
---
{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: low}, value: -5}
---
apiVersion: apps/v1
kind: ControllerRevision
metadata: {name: db-1, namespace: shop}
revision: 1
data: {spec: {replicas: 1}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: shop}
spec:
  schedule: "*/5 * * * *"
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: registry.example/job}]}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web, namespace: shop}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 9}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, namespace: shop}
spec: {maxUnavailable: 25%, selector: {}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: unused}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
  validations: [{expression: "true"}]
---
apiVersion: example.com/v1
kind: Cart
metadata: {name: ann, namespace: shop}
spec: {paid: false, total: 12.5, rate: 0.1, id: 9007199254740993, discount: -2, items: [{name: tea, tags: []}]}
