# shellcheck shell=bash
# Source this file to start three members, which are killed when the script exits.
#   three_members SERVER TOKEN PORT [FLAG...]   an empty PORT selects a random one, so that parallel runs rarely collide
#   start_member N                              starts member 1, 2 or 3 again after it has exited
# Afterwards, $port is the first client port, and $endpoints lists the client addresses. The client ports are $port_step
# apart, and each peer port follows its client port. Member N has the process ID ${pids[N]}, and logs to $tmp/mN.log.
# For TLS, set scheme=https and redefine `member_page` before the first call.

tmp=$(mktemp -d)
pids=()
port_step=2 scheme=http
end_members() {
  [ ${#pids[@]} -eq 0 ] || kill -9 "${pids[@]}" 2>/dev/null || true
  rm -rf "$tmp"
}
trap end_members EXIT

client_address() { echo "127.0.0.1:$((port + port_step * ($1 - 1)))"; }
peer_address() { echo "127.0.0.1:$((port + port_step * ($1 - 1) + 1))"; }

three_members() {
  local server=$1 token=$2 i initial
  port=${3:-$((20000 + RANDOM % 1000 * 10))}
  shift 3
  initial=m1=$scheme://$(peer_address 1),m2=$scheme://$(peer_address 2),m3=$scheme://$(peer_address 3)
  # shellcheck disable=SC2034 # The calling script uses this variable.
  endpoints=$(client_address 1),$(client_address 2),$(client_address 3)
  member_command=("$server" --initial-cluster "$initial" --initial-cluster-token "$token" --initial-cluster-state new "$@")
  for i in 1 2 3; do start_member $i; done
  echo "waiting for three members of $server"
  for i in $(seq 150); do
    healthy && return
    kill -0 "${pids[@]}" 2>/dev/null || break
    sleep 0.2
  done
  tail -n 20 "$tmp"/m*.log
  echo "the cluster did not become healthy"
  exit 1
}

start_member() {
  local client peer
  client=$scheme://$(client_address "$1") peer=$scheme://$(peer_address "$1")
  "${member_command[@]}" --name "m$1" --data-dir "$tmp/m$1" --listen-client-urls "$client" --advertise-client-urls "$client" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" >>"$tmp/m$1.log" 2>&1 &
  pids[$1]=$!
  disown
}

# member_page N PATH: prints the response of member N.
member_page() (
  address=$(client_address "$1")
  exec 3<>"/dev/tcp/${address/://}" && printf 'GET %s HTTP/1.0\r\n\r\n' "$2" >&3 && cat <&3
)

healthy() {
  local i
  for i in 1 2 3; do [[ $(member_page $i /health) == *'"health":"true"'* ]] || return 1; done 2>/dev/null
}
