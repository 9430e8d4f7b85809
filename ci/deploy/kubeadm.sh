#!/usr/bin/env bash
# Follows the kubeadm recipe of docs/guides/kubernetes.md with the real kubeadm.
#   ci/deploy/kubeadm.sh              a new member, and a member that starts on etcd's data
#   ci/deploy/kubeadm.sh --full       also runs kube-apiserver, joins a second control-plane node and removes it again
#   ci/deploy/kubeadm.sh --failover   builds three control-plane nodes and kills the leader; ci/apps/run.sh runs this mode
# Variables:
#   QUORATE_BIN          the server, with quoratectl beside it; otherwise both are built
#                        With --failover, it can also be etcd 3.7, with etcdctl beside it.
#   QUORATE_KUBERNETES   a directory with kubeadm, kubectl and kube-apiserver; otherwise micromamba installs them
#   KUBERNETES_VERSION   the version that micromamba installs from conda-forge
# The script stands in for the kubelet and the container engine. It runs each manifest's command in a root directory that is
# laid out like the image, as the image's user and with the manifest's volumes. Each node has its own network namespace.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

if [ "${1:-}" != --inside ]; then
  need namespaces curl kubernetes
  [ -n "${QUORATE_BIN:-}" ] || QUORATE_BUILD=dev need quorate quoratectl
  server=$(realpath "$QUORATE_BIN") etcd=
  [ "${1:-}" = --failover ] || etcd=$(realpath "$(ci/lib/etcd.sh)/etcd")
  tmp=$(mktemp -d)
  # The mounts inside this directory disappear with their namespace.
  trap 'rm -rf --one-file-system "$tmp"' EXIT
  timeout --foreground --signal KILL 900 \
    "${isolated[@]}" ci/deploy/kubeadm.sh --inside "$tmp" "$server" "$etcd" "${1:-}"
  exit
fi

tmp=$2 server=$3 etcd=$4 mode=$5
client=${server%/*}/quoratectl
[ -x "$client" ] || client=${server%/*}/etcdctl
unset "${!ETCD@}" KUBECONFIG http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
export KUBECACHEDIR=$tmp/cache
mount -t tmpfs tmpfs /run
ip link add name switch up type bridge
declare -A pids

fail() {
  tail -n 15 "$tmp"/*.log
  echo "FAILED: $1"
  exit 1
}

# retry WHAT COMMAND...: retries the command until it succeeds, for at most three minutes.
retry() {
  local until=$((SECONDS + 180)) pod
  until "${@:2}" >"$tmp/retry.log" 2>&1; do
    for pod in "${!pids[@]}"; do kill -0 "${pids[$pod]}" 2>/dev/null || fail "$1: the pod $pod has exited"; done
    [ $SECONDS -lt $until ] || fail "$1"
    sleep 0.2
  done
}

# image NAME USER PROGRAM...: lays out an image with these programs, and with their libraries if they are not static.
image() {
  local root=$tmp/images/$1 program library
  mkdir -p "$root"/{usr/local/bin,proc,dev}
  echo "$2" >"$root.user"
  for program in "${@:3}"; do
    touch "$root/usr/local/bin/${program##*/}"
    mount --bind "$program" "$root/usr/local/bin/${program##*/}"
    for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*'); do cp --dereference --parents "$library" "$root"; done
  done
}

# node N: creates the node with the address 10.0.0.N and the file system $tmp/N.
node() {
  ip netns add "node-$1"
  ip link add name "port-$1" up master switch type veth peer name eth0 netns "node-$1"
  on "$1" sh -c "ip link set lo up && ip link set eth0 up && ip address add 10.0.0.$1/24 dev eth0"
  on "$1" ip route add default dev eth0
  mkdir -p "$tmp/$1"
  local registration="{name: node-$1, criSocket: 'unix:///none'}"
  cat >"$tmp/$1/init.yaml" <<END
$cluster
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.0.0.$1}
nodeRegistration: $registration
END
  cat >"$tmp/$1/join.yaml" <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
controlPlane: {localAPIEndpoint: {advertiseAddress: 10.0.0.$1}}
discovery: {file: {kubeConfigPath: /etc/kubernetes/admin.conf}}
timeouts: {discovery: 1m}
nodeRegistration: $registration
END
}
on() { nsenter "--net=/run/netns/node-$1" "${@:2}"; }
# kubeadm takes the node's name from the host name where it has no configuration file.
adm() {
  on "$1" unshare --uts sh -c "hostname node-$1 && exec \"\$@\"" - kubeadm --rootfs "$tmp/$1" "${@:2}" \
    >>"$tmp/kubeadm-$1.log" 2>&1 || fail "kubeadm ${*:2}"
}
init() { adm "$1" init phase "${@:2}" --config /init.yaml; }
kube() { on 1 kubectl --kubeconfig "$tmp/1/etc/kubernetes/super-admin.conf" "$@"; }
manifest() { echo "$tmp/$1/etc/kubernetes/manifests/$2.yaml"; }
query() { kubectl label --local --filename "$(manifest "$1" "$2")" a=b --output "jsonpath=$3"; }

# start N POD IMAGE: runs the static pod of node N.
start() {
  local root=$tmp/roots/$1-$2-$3 command path user
  mkdir -p "$root" && mount --rbind "$tmp/images/$3" "$root"
  mount --rbind /dev "$root/dev" && mount --rbind /proc "$root/proc"
  # kubeadm mounts every volume at its path on the host.
  for path in $(query "$1" "$2" '{.spec.containers[0].volumeMounts[*].mountPath}'); do
    mkdir -p "$tmp/$1$path" "$root$path" && mount --bind "$tmp/$1$path" "$root$path"
  done
  read -ra command <<<"$(query "$1" "$2" '{.spec.containers[0].command[*]}')"
  # A user namespace does not allow changing the user, not even to root.
  user=$(grep -vx 0:0 "$tmp/images/$3.user" || true)
  nsenter "--net=/run/netns/node-$1" env -i PATH=/usr/local/bin "$(command -v chroot)" \
    ${user:+"--userspec=$user"} "$root" "${command[@]}" >>"$tmp/$2-$1.log" 2>&1 &
  pids[$1-$2]=$!
}

# probes N POD: waits until all three probes of the pod succeed.
probes() {
  local kind get url port
  port=$(query "$1" "$2" '{.spec.containers[0].ports[*].containerPort}')
  for kind in startup liveness readiness; do
    get=".spec.containers[0].${kind}Probe.httpGet"
    url=$(query "$1" "$2" "{$get.scheme}://{$get.host}:{$get.port}{$get.path}")
    retry "$kind probe of $2 on node $1" on "$1" curl --silent --fail --insecure --max-time 15 "${url/probe-port/$port}"
  done
}

stop() {
  kill "${pids[$1-$2]}"
  wait "${pids[$1-$2]}" || true
  unset "pids[$1-$2]"
}

# ctl N ARGS...: runs quoratectl on node N with the API server's client certificate.
ctl() {
  local pki=$tmp/$1/etc/kubernetes/pki
  on "$1" "$client" --endpoints https://127.0.0.1:2379 --command-timeout 30s --cacert "$pki/etcd/ca.crt" \
    --cert "$pki/apiserver-etcd-client.crt" --key "$pki/apiserver-etcd-client.key" "${@:2}"
}

# register N: creates the objects that the kubelet of node N would create.
register() {
  kube create --filename - >/dev/null <<<"{\"apiVersion\": \"v1\", \"kind\": \"Node\", \"metadata\": {\"name\": \"node-$1\",
    \"annotations\": {\"kubeadm.alpha.kubernetes.io/cri-socket\": \"unix:///none\"}}}"
  for pod in etcd kube-apiserver; do
    sed "s/^  name: $pod$/&-node-$1/; s/^spec:$/&\n  nodeName: node-$1/" "$(manifest "$1" $pod)" |
      kube create --filename - >/dev/null
  done
}

# join_node N: creates node N, and adds its member to the cluster.
join_node() {
  node "$1"
  (cd "$tmp/1" && cp --parents etc/kubernetes/{admin.conf,pki/{ca.*,sa.*,front-proxy-ca.*,etcd/ca.*}} "$tmp/$1")
  adm "$1" join phase control-plane-prepare certs --config /join.yaml
  adm "$1" join phase control-plane-prepare control-plane --config /join.yaml
  # kubeadm adds a learner, writes its manifest, and promotes the learner once the pod runs.
  local phase=(control-plane-join etcd)
  [[ $(kubeadm join phase --help) != *etcd-join* ]] || phase=(etcd-join)
  adm "$1" join phase "${phase[@]}" --config /join.yaml &
  local joining=$!
  retry "kubeadm writes no manifest for node $1" test -s "$(manifest "$1" etcd)"
  start "$1" etcd quorate
  wait $joining
  probes "$1" etcd
  register "$1"
}

migrate() {
  image etcd 0:0 "$etcd"
  # The etcd version is not known, so run etcd without the version-specific flags.
  node 3
  init 3 certs all
  init 3 etcd local
  cp "$(manifest 3 etcd)" "$tmp/complete.yaml"
  sed -i -E '/--(experimental-|feature-gates|watch-progress)/d' "$(manifest 3 etcd)"
  start 3 etcd etcd
  retry "etcd does not serve" ctl 3 put greeting etcd
  stop 3 etcd
  cp "$tmp/complete.yaml" "$(manifest 3 etcd)"
  start 3 etcd quorate
  probes 3 etcd
  [ "$(ctl 3 get greeting --print-value-only)" = etcd ] || fail "etcd's key is gone"
  stop 3 etcd
  echo "ok: a member keeps etcd's data when its image changes"
}

# The configuration is the one in the manual.
cluster="$(sed -n '/^apiVersion: kubeadm/,/^```/p' docs/guides/kubernetes.md | sed '$d')
kubernetesVersion: $(kubeadm version --output short | grep -oE '^v[0-9.]+')
controlPlaneEndpoint: 10.0.0.1:6443"
user=$(sed -n 's/^USER //p' node/deploy/Dockerfile)
image quorate "${user:-0:0}" "$server"
[ "${server##*/}" = etcd ] || ln -s "${server##*/}" "$tmp/images/quorate/usr/local/bin/etcd"

node 1
init 1 certs all
init 1 etcd local
start 1 etcd quorate
probes 1 etcd
ctl 1 put greeting quorate >/dev/null || fail "the API server's certificate cannot write"
name=$(query 1 etcd '{.spec.containers[0].image}')
grep -qF "docker push $name" docs/guides/kubernetes.md || fail "kubeadm pulls $name, which the manual does not push"
minor=$("$server" --version | sed -n 's/^etcd Version: \([0-9]*\.[0-9]*\)\..*/\1/p')
[[ ${name##*:} =~ ^$minor\.[0-9]+-quorate$ ]] || fail "the tag of $name is not a version of etcd $minor"
echo "ok: a new member from kubeadm $(kubeadm version --output short) passes its probes and serves"

[ "$mode" = --failover ] || migrate
[[ $mode == --full || $mode == --failover ]] || exit 0

# Include a shell to get the dynamic loader. kube-apiserver may need the loader even though ldd lists no libraries.
image kube-apiserver 0:0 "$(command -v kube-apiserver)" /bin/sh
init 1 kubeconfig all
init 1 control-plane apiserver
start 1 kube-apiserver kube-apiserver
probes 1 kube-apiserver
# The controller manager would create this account.
retry "no service account" kube --namespace kube-system create serviceaccount default
register 1
init 1 upload-config all
init 1 bootstrap-token
echo "ok: kube-apiserver from kubeadm's manifest is ready"

if [ "$mode" = --failover ]; then
  . ci/apps/scenarios/kubeadm.sh
  exit
fi

join_node 2
[ "$(ctl 2 member list | grep -c ', started, .*, false$')" = 2 ] || fail "the second member is not a voter"
[ "$(ctl 2 get greeting --print-value-only)" = quorate ] || fail "the second member lacks the first one's key"
echo "ok: kubeadm joins a second member"

adm 2 reset phase remove-etcd-member
[ "$(ctl 1 member list | wc -l)" = 1 ] || fail "the second member was not removed"
kube create configmap afterwards >/dev/null || fail "the API server cannot write after the removal"
echo "ok: kubeadm removes the second member"
