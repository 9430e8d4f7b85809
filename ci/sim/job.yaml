# Runs a search of the simulator as a Kubernetes Indexed Job. Each pod runs one shard of the migrations from etcd
# and one of the default search, for about four hours at most.
#   kubectl create configmap quorate-simulation --from-literal=repository=URL --from-literal=commit=REF \
#     --from-literal=seeds=0..20000
#   kubectl create -f ci/sim/job.yaml
# The results go to a PersistentVolumeClaim with the name quorate-simulation and the mode ReadWriteMany, which must exist.
# The pod that finishes last merges all shards, so the end of its log has the verdicts of both searches.
# A failed shard is not retried, because the same seed fails on every machine. A pod starts its shard again if it was
# evicted, or could not fetch or build the code.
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
          image: rust:1.100-bookworm
          envFrom:
            - configMapRef:
                name: quorate-simulation
          env:
            - name: SHARDS
              value: "8"
            - name: JOB
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/job-name']
            - name: CARGO_TARGET_DIR
              value: /work/target
          command: [bash, -euc]
          args:
            - |
              git clone "$repository" /work/quorate
              cd /work/quorate
              git checkout --detach "$commit"
              QUORATE_COMMIT=$(git rev-parse HEAD) cargo build --locked --release -p quorate-sim --features marks
              export PATH=$CARGO_TARGET_DIR/release:$PATH
              mkdir -p "/results/$JOB/finished"
              cd "/results/$JOB"
              shard=$JOB_COMPLETION_INDEX status=0
              search() { quorate-sim search --seeds "$seeds" --shard "$shard/$SHARDS" "$@" || status=$?; }
              search migration --minutes 20 --out "migrations-$shard"
              search --minutes 220 --out "shard-$shard"
              touch "finished/$shard"
              if [ "$(ls finished | wc -l)" = "$SHARDS" ]; then
                quorate-sim search --merge migrations-* --out "merged-migrations-by-$shard" || status=$?
                quorate-sim search --merge shard-* --out "merged-by-$shard" || status=$?
              fi
              exit "$status"
          resources:
            requests:
              cpu: "2"
              memory: 4Gi
          volumeMounts:
            - name: work
              mountPath: /work
            - name: results
              mountPath: /results
      volumes:
        - name: work
          emptyDir: {}
        - name: results
          persistentVolumeClaim:
            claimName: quorate-simulation
