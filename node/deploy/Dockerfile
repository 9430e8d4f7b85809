# An image with the static binaries and nothing else. From the top of the repository:
#   docker build -f node/deploy/Dockerfile -t quorate .
# The names of etcd's programs are there, too: a manifest that runs `etcd` needs another image, and nothing more.
FROM rust:1.95-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev make
WORKDIR /source
COPY . .
RUN node/deploy/release.sh /release \
 && mkdir -p /image/usr/local/bin /image/data \
 && tar --extract --file /release/*.tar.gz --strip-components 1 --directory /image/usr/local/bin \
      --wildcards '*/quorate' '*/quoratectl' \
 && ln -s quorate /image/usr/local/bin/etcd \
 && ln -s quoratectl /image/usr/local/bin/etcdctl \
 && chown 65532:65532 /image/data

FROM scratch
COPY --from=build /image /
ENV PATH=/usr/local/bin
# The user is root, as in etcd's image, because kubeadm's manifest names no user and its keys are readable by root only.
# To run without root, choose the user 65532, who owns /data.
USER 0:0
WORKDIR /data
VOLUME /data
EXPOSE 2379 2380
# Without TLS. Elsewhere the flags of quoratectl come as variables, as ETCDCTL_CACERT.
HEALTHCHECK --start-period=60s CMD ["quoratectl", "endpoint", "health"]
ENTRYPOINT ["/usr/local/bin/quorate"]
