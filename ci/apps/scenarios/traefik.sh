# shellcheck shell=bash
# Traefik watches a prefix for its routes. The watch must resume after the leader is killed, and no request may fail.
. ci/apps/scenarios/common.sh

# fetch NAME: prints the status and the body of a request for this host name.
fetch() { curl --silent --max-time 30 --header "Host: $1.example.internal" --write-out '%{http_code}' http://127.0.0.1:8000; }
is_routed() { prints 'hello 200' fetch "$1"; }
is_unknown() { prints $'404 page not found\n404' fetch "$1"; }
request() { is_routed web; }

add_route() {
  quoratectl put "traefik/http/routers/$1/service" web
  quoratectl put "traefik/http/routers/$1/rule" "Host(\`$1.example.internal\`)"
  await "the route $1 does not appear" is_routed "$1"
}

change_routes() {
  check "a route exists before it is added" is_unknown "new$1"
  add_route "new$1"
  quoratectl del --prefix "traefik/http/routers/new$(($1 - 1))/"
  await "a deleted route remains" is_unknown "new$(($1 - 1))"
}

mkdir site && printf 'hello ' >site/index.html
start backend python3 -m http.server --bind 127.0.0.1 --directory site 9000
# shellcheck source=/dev/null
. ./routes.sh
start traefik traefik --configFile traefik.yml
await "the first route does not appear" is_routed web
add_route new0
echo "ok: Traefik loads a route at startup, and picks up a new route"

start_traffic request
kill_each_leader change_routes
echo "ok: after the leader is killed, new routes appear and deleted routes disappear"

restart_member 3
change_routes 4
stop_traffic
check "a request failed" no_request_failed
echo "ok: no request failed"
