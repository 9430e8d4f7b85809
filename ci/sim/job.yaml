# Runs a simulator campaign as a Kubernetes Indexed Job. Each pod runs one shard of the seeds, for about four hours at most.
#   kubectl create configmap quorate-simulation --from-literal=repository=URL --from-literal=commit=REF \
#     --from-literal=seeds=0..20000
#   kubectl create -f ci/sim/job.yaml
# A failed shard is not retried, because the same seed fails on every machine. The pod's log ends with the path of the
# HTML report on the node, and the command that reproduces the failure. A pod is retried if it was evicted, or could not
# fetch or build the code. It then resumes from the ledger on its node.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: quorate-simulation-
spec:
  completionMode: Indexed
  completions: 8
  parallelism: 8
  backoffLimitPerIndex: 2
  podFailurePolicy:
    rules:
      - action: FailIndex
        onExitCodes:
          containerName: simulate
          operator: In
          values: [1, 2]
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: simulate
          image: rust:1.95-bookworm
          envFrom:
            - configMapRef:
                name: quorate-simulation
          env:
            - name: SHARDS
              value: "8"
            # Use the same path in the pod and on the node, because the log prints it.
            - name: LEDGER
              value: /var/lib/quorate-simulation
            - name: CARGO_TARGET_DIR
              value: /work/target
          command: [bash, -euc]
          args:
            - |
              git clone "$repository" /work/quorate
              cd /work/quorate
              git checkout --detach "$commit"
              exec ci/sim/campaign.sh "$seeds" --shard "$JOB_COMPLETION_INDEX/$SHARDS" --minutes 240 --ledger "$LEDGER"
          resources:
            requests:
              cpu: "2"
              memory: 4Gi
          volumeMounts:
            - name: work
              mountPath: /work
            - name: ledger
              mountPath: /var/lib/quorate-simulation
      volumes:
        - name: work
          emptyDir: {}
        - name: ledger
          hostPath:
            path: /var/lib/quorate-simulation
            type: DirectoryOrCreate
