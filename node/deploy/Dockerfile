# An image that contains only the static binaries and the public CAs. Build it from the repository root:
#   docker build -f node/deploy/Dockerfile -t quorate .
# The image also has `etcd`, `etcdctl` and `etcdutl` links, so a manifest that runs `etcd` only needs a new image name.
FROM rust:1.100-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates gcc libc6-dev make
WORKDIR /source
COPY . .
# The path of a profile in the repository and outside target/, which makes the server faster. See docs/install.md.
ARG QUORATE_PROFILE
# The commit that --version names. The build context has no .git directory.
ARG QUORATE_COMMIT
RUN node/deploy/build-static.sh /image/usr/local/bin quorate quoratectl \
 && mkdir /image/data \
 && mkdir --mode 1777 /image/tmp \
 && ln -s quorate /image/usr/local/bin/etcd \
 && ln -s quoratectl /image/usr/local/bin/etcdctl \
 && ln -s quoratectl /image/usr/local/bin/etcdutl \
 && chown 65532:65532 /image/data

FROM scratch
COPY --from=build /image /
# --archive needs these to verify the storage's certificate.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
ENV PATH=/usr/local/bin
# The user is root, as in etcd's image, because kubeadm's manifest names no user and its keys are readable by root only.
# To run without root, use user 65532, which owns /data.
USER 0:0
WORKDIR /data
VOLUME /data
EXPOSE 2379 2380
# This check does not use TLS. If the member does, configure quoratectl with variables such as ETCDCTL_CACERT.
HEALTHCHECK --start-period=60s CMD ["quoratectl", "endpoint", "health"]
# A command is either the server's flags, or the name of one of the programs above with its arguments.
ENTRYPOINT ["/usr/local/bin/quorate"]
