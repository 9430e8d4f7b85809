# Three members on one machine, with TLS on all connections. Use this only for experiments, because the members share
# one disk and fail together if the machine fails.
#   docker build -f node/deploy/Dockerfile -t quorate .      (from the repository root)
#   node/deploy/certs.sh node/deploy/certs a b c
#   docker compose -f node/deploy/compose.yaml up --detach
#   docker compose -f node/deploy/compose.yaml exec a quoratectl member list
# docs/operations/compose.md has the commands for backups and recovery.
x-member: &member
  image: quorate
  # With on-failure, the members would stay down after a restart of Docker, because they exit with code 0.
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: ["CMD", "quoratectl", "endpoint", "health"]
    interval: 10s
    timeout: 10s
    start_period: 60s

x-environment: &environment
  ETCD_DATA_DIR: /data/member
  ETCD_INITIAL_CLUSTER: a=https://a:2380,b=https://b:2380,c=https://c:2380
  ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
  ETCD_CERT_FILE: /certs/tls.crt
  ETCD_KEY_FILE: /certs/tls.key
  ETCD_TRUSTED_CA_FILE: /certs/ca.crt
  ETCD_CLIENT_CERT_AUTH: "true"
  ETCD_PEER_CERT_FILE: /certs/tls.crt
  ETCD_PEER_KEY_FILE: /certs/tls.key
  ETCD_PEER_TRUSTED_CA_FILE: /certs/ca.crt
  ETCD_PEER_CLIENT_CERT_AUTH: "true"
  # The value comes from your shell. If it is true, a new cluster serves no keys until you restore a backup.
  ETCD_AWAIT_RESTORE:
  # For quoratectl.
  ETCDCTL_ENDPOINTS: https://127.0.0.1:2379
  ETCDCTL_CACERT: /certs/ca.crt
  ETCDCTL_CERT: /certs/tls.crt
  ETCDCTL_KEY: /certs/tls.key
  # The value comes from your shell. Once authentication is enabled, the health check needs a login.
  ETCDCTL_USER:

# The volumes use the long syntax, because Compose reads "a:/data" as a path on the Windows drive A.
services:
  a:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: a
      ETCD_ADVERTISE_CLIENT_URLS: https://a:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://a:2380
    volumes: ["./certs:/certs:ro", {type: volume, source: a, target: /data}]
    ports: ["127.0.0.1:12379:2379"]
  b:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: b
      ETCD_ADVERTISE_CLIENT_URLS: https://b:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://b:2380
    volumes: ["./certs:/certs:ro", {type: volume, source: b, target: /data}]
    ports: ["127.0.0.1:22379:2379"]
  c:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: c
      ETCD_ADVERTISE_CLIENT_URLS: https://c:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://c:2380
    volumes: ["./certs:/certs:ro", {type: volume, source: c, target: /data}]
    ports: ["127.0.0.1:32379:2379"]
  # Moves files during a recovery, because the members' image has no shell. `docker compose up` does not start it.
  files:
    image: debian:bookworm-slim
    profiles: [tools]
    network_mode: none
    volumes:
    - {type: volume, source: a, target: /a}
    - {type: volume, source: b, target: /b}
    - {type: volume, source: c, target: /c}

volumes:
  a:
  b:
  c:
