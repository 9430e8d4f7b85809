# shellcheck shell=bash disable=SC2154 # ci/deploy/kubeadm.sh sets $tmp and $pids.
# `ci/deploy/kubeadm.sh --failover` sources this file once the first control-plane node runs. With kubeadm's layout, each API
# server uses only the member on its own node. The other two API servers must keep working when the leader is killed, and
# the watches of all three must deliver every object once and in order.

for part in certificate key; do
  sed -n "s/^ *client-$part-data: //p" "$tmp/1/etc/kubernetes/super-admin.conf" | base64 --decode
done >"$tmp/admin.pem"

# objects N QUERY [CURL-FLAG...]: calls the API server of node N for the ConfigMaps of the default namespace.
objects() {
  on 1 curl --silent --show-error --max-time 60 --cacert "$tmp/1/etc/kubernetes/pki/ca.crt" --cert "$tmp/admin.pem" \
    "https://10.0.0.$1:6443/api/v1/namespaces/default/configmaps?$2" "${@:3}"
}

created=0 attempts=0

# A conflict counts as success, because an earlier attempt that timed out may have created the object.
post() {
  attempts=$((attempts + 1))
  objects "$1" '' --header 'Content-Type: application/json' --data "{\"metadata\": {\"name\": \"object-$created\"}}" |
    jq --exit-status '.kind == "ConfigMap" or .reason == "AlreadyExists"'
}

# create N: creates three objects through the API server of node N.
create() {
  for _ in 1 2 3; do
    created=$((created + 1))
    retry "node $1 cannot create an object" post "$1"
  done
}

expected() { seq --format 'object-%g' "$created"; }
lists_all() { objects "$1" '' | jq --raw-output '.items[].metadata.name' | sort --version-sort | diff - <(expected); }
watched_all() { jq --raw-output .object.metadata.name "$tmp/watch-$1" | diff - <(expected); }

# make_leader N: transfers leadership to the member of node N, and succeeds if that member is the leader.
make_leader() {
  local metrics id other
  metrics=$(on "$1" curl --silent --max-time 15 http://127.0.0.1:2381/metrics)
  [[ $metrics != *$'\netcd_server_is_leader 1'* ]] || return 0
  id=$(ctl "$1" member list | sed -n "s/, started, node-$1,.*//p")
  for other in 1 2 3; do ctl $other move-leader "$id" || true; done
  return 1
}

for n in 2 3; do
  join_node $n
  start $n kube-apiserver kube-apiserver
  probes $n kube-apiserver
done
[ "$(ctl 1 member list | grep -c ', started, .*, false$')" = 3 ] || fail "the cluster does not have three voters"
for n in 1 2 3; do
  revision=$(objects $n '' | jq --raw-output .metadata.resourceVersion)
  objects $n "watch=1&resourceVersion=$revision" --no-buffer --max-time 900 >"$tmp/watch-$n" &
done
for n in 1 2 3; do create $n; done
echo "ok: kubeadm builds three control-plane nodes, and each API server writes"

for n in 1 2 3; do
  retry "node $n does not become the leader" make_leader $n
  disown "${pids[$n-etcd]}"
  kill -9 "${pids[$n-etcd]}"
  unset "pids[$n-etcd]"
  for other in 1 2 3; do
    [ $other != $n ] || continue
    create $other
    retry "node $other does not list every object" lists_all $other
    retry "the watch on node $other differs from the created objects" watched_all $other
  done
  start $n etcd quorate
  probes $n etcd
  probes $n kube-apiserver
  create $n
done
echo "ok: after the leader is killed, the other two API servers write, list and watch"

for n in 1 2 3; do
  retry "node $n does not list every object" lists_all $n
  retry "the watch on node $n differs from the created objects" watched_all $n
done
echo "$attempts requests, $((attempts - created)) failed"
echo "ok: each API server recovers with its member, and its watch has delivered all $created objects in order"
