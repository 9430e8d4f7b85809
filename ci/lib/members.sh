# shellcheck shell=bash
# Source this file to start three members, which are killed when the script exits.
#   three_members SERVER TOKEN PORT [FLAG...]   an empty PORT selects a random one, so that parallel runs rarely collide
#   start_member N                              starts member 1, 2 or 3 again after it has exited
# Afterwards, $port is the first client port, and $endpoints lists the client addresses. The client ports are $port_step
# apart, and each peer port follows its client port. Member N has the process ID ${pids[N]}, and logs to $tmp/mN.log.

tmp=$(mktemp -d)
pids=()
port_step=2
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
  initial=m1=http://$(peer_address 1),m2=http://$(peer_address 2),m3=http://$(peer_address 3)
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
  client=http://$(client_address "$1") peer=http://$(peer_address "$1")
  "${member_command[@]}" --name "m$1" --data-dir "$tmp/m$1" --listen-client-urls "$client" --advertise-client-urls "$client" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" >>"$tmp/m$1.log" 2>&1 &
  pids[$1]=$!
  disown
}

healthy() {
  local i
  for i in 0 $port_step $((2 * port_step)); do
    [[ $(exec 3<>/dev/tcp/127.0.0.1/$((port + i)) && printf 'GET /health HTTP/1.0\r\n\r\n' >&3 && cat <&3) == *'"health":"true"'* ]] ||
      return 1
  done 2>/dev/null
}
