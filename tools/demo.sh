#!/usr/bin/env bash
# Starts a cluster in a temporary directory, applies the manifests, deploys the application `expenses`, and shows their responses.
# It needs only curl, but also shows kubectl at work if there is one. KUBECTL names that program; if empty, none is used.
set -euo pipefail
naru=${1:?naru binary}
samples=${2:?directory of built samples}
kubectl=${KUBECTL-$(command -v kubectl || true)}
here=$(cd "$(dirname "$0")/.." && pwd -P)
PATH=$PATH:/usr/sbin

# As root, the cluster runs Linux containers, too. Its addresses stay in a network of the demo's own.
if [ "$(id -u)" = 0 ] && [ -z "${NARU_DEMO:-}" ] && unshare --net true 2>/dev/null; then
  # shellcheck disable=SC2016
  NARU_DEMO=linux exec unshare --net sh -c 'ip link set lo up && exec "$0" "$@"' "$0" "$@"
fi

work=$(mktemp -d)
up=
finish() {
  status=$?
  if [ -n "$up" ] && kill -0 "$up" 2>/dev/null; then
    kill -TERM "$up"
    wait "$up" || true
  fi
  [ $status -eq 0 ] || { echo "--- the cluster's log:"; tail -40 "$work/log"; }
  rm -rf "$work"
  exit $status
}
trap finish EXIT
trap 'exit 130' INT TERM

say() { printf '\n\033[1m%s\033[0m\n' "$*"; }

start_cluster() { # further arguments of `naru up`
  : >"$work/out"
  # Eviction is off, so that the demo also runs on a nearly full disk.
  "$naru" up --data-dir "$work/data" --log-dir "$work/pod-logs" --listen 127.0.0.1:0 --eviction-hard 'nodefs.available<0%' "$@" \
    >"$work/out" 2>>"$work/log" &
  up=$!
  for _ in $(seq 1200); do
    grep -q '^naru is ready' "$work/out" && break
    kill -0 "$up" 2>/dev/null || { cat "$work/out" "$work/log"; exit 1; }
    sleep 0.1
  done
  grep '^naru is ready' "$work/out"
}

stop_cluster() {
  kill -TERM "$up"
  wait "$up"
}

export KUBECONFIG=$work/data/kubeconfig
setting() { awk -v key="$1:" '$1 == key || $2 == key { print $NF; exit }' "$KUBECONFIG"; }

# Requests the Kubernetes API. A user agent other than curl's own gets JSON on one line.
api() { # path, further arguments of curl
  curl -sS --fail --noproxy '*' --max-time 10 --user-agent demo --cacert "$work/ca.pem" \
    --cert "$work/client.pem" --key "$work/client.key" "$(setting server)$1" "${@:2}"
}
field() { api "$1" | grep -o "\"$2\":\"\?[^\",}]*" | sed -n "${3:-1}s/.*[:\"]//p"; } # path, name, which occurrence

wait_for() { # path, text in its response
  local deadline=$((SECONDS + 120)) response
  until response=$(api "$1" 2>&1) && [[ $response = *"$2"* ]]; do
    ((SECONDS < deadline)) || { echo "expected $2 from $1, which responds: $response" >&2; exit 1; }
    sleep 0.2
  done
}
wait_for_replicas() { wait_for "/apis/apps/v1/namespaces/$1/deployments/$2" "\"readyReplicas\":$3"; }
pods=/api/v1/namespaces/default/pods
wait_for_pod() { wait_for "$pods/$1" '"status":"True","type":"Ready"'; }

say "naru up"
start_cluster
setting certificate-authority-data | base64 -d >"$work/ca.pem"
setting client-certificate-data | base64 -d >"$work/client.pem"
setting client-key-data | base64 -d >"$work/client.key"

say "naru image import"
manifests=("$here"/samples/manifests/*.yaml)
for image in counter hello hello-p3 worker; do
  "$naru" image import "$samples/$image.wasm" --name "$image:v1"
done
if [ -n "${NARU_DEMO:-}" ]; then
  "$here/samples/build-linux.sh" "$work/images" busybox >/dev/null
  "$naru" image import "$work/images/busybox.tar"
  manifests+=("$here/samples/manifests/linux/mixed.yaml")
fi
"$naru" image ls

if [ -n "$kubectl" ]; then
  say "kubectl apply -f samples/manifests"
  "$kubectl" apply "${manifests[@]/#/--filename=}"
  "$kubectl" rollout status deployment/hello --timeout=120s
else
  say "naru up -f samples/manifests/..."
  echo "With kubectl installed, the demo would show it here."
  stop_cluster
  start_cluster "${manifests[@]/#/--filename=}"
fi
wait_for_replicas default hello 3
wait_for_replicas default hello-p3 1
wait_for $pods/worker '"phase":"Succeeded"'
[ -z "${NARU_DEMO:-}" ] || wait_for_pod mixed
[ -z "$kubectl" ] || "$kubectl" get nodes,deployments,pods,services -A -o wide

expect_response() { # what, expected text, command
  printf '%-46s' "$1"
  local text
  text=$("${@:3}")
  echo "$text"
  case $text in *"$2"*) ;; *) echo "expected: $2" >&2; exit 1 ;; esac
}
fetch() { curl -sS --noproxy '*' --max-time 10 --retry 5 --retry-connrefused --retry-delay 1 "$1"; }
node_port() { fetch "http://$(field /api/v1/nodes address):$(field "/api/v1/namespaces/$1/services/$2" nodePort)/"; }
cluster_ip() {
  if [ "$(id -u)" = 0 ] || [ "$(cat /proc/sys/net/ipv4/ip_unprivileged_port_start)" -le 80 ]; then
    fetch "http://$(field "/api/v1/namespaces/$1/services/$2" clusterIP)/"
  else # The services use port 80, which Linux keeps for root. The API server finds them all the same.
    api "/api/v1/namespaces/$1/services/$2/proxy/"
  fi
}
log_line() { # pod, text, container
  local log="$pods/$1/log?container=${3:-$1}"
  wait_for "$log" "$2"
  api "$log" | grep -F "$2"
}

say "the responses"
expect_response "hello by its Service" "Hello from WebAssembly, served by hello-" cluster_ip default hello
expect_response "hello by its node port" "Hello from WebAssembly, served by hello-" node_port default hello
expect_response "hello-p3 (WASI 0.3)" "Hello from WASI 0.3" cluster_ip default hello-p3
if [ -z "${NARU_DEMO:-}" ]; then
  echo "Linux containers need root: they are left out"
else
  expect_response "a Linux container reads a shared volume" "Written by a Linux init container." log_line mixed "Written by" shell
  if [ -n "$kubectl" ]; then
    in_mixed() { "$kubectl" exec mixed -c shell -- "$@"; }
    expect_response "... and calls the wasm container beside it" "Hello from WebAssembly" in_mixed wget -qO- http://localhost:8080/
    expect_response "... and a Service" "Hello from WebAssembly" in_mixed wget -qO- http://hello/
  fi
fi
# The StatefulSet's next pod reads what the first one wrote.
log_line journal-0 "start number 1" journal >/dev/null
api $pods/journal-0 --request DELETE >/dev/null
expect_response "a volume outlives its pod" "start number 2" log_line journal-0 "start number 2" journal
if [ -n "$kubectl" ]; then
  last_line() { "$kubectl" logs "$1" | tail -1; }
  expect_response "kubectl logs worker" "there are 78498" last_line worker
else
  expect_response "the log of a worker" "there are 78498" log_line worker "there are 78498"
fi
gateway=/apis/gateway.networking.k8s.io/v1/namespaces/default/gateways/sleeper
wait_for $gateway '"status":"True","type":"Programmed"'
api /apis/apps/v1/namespaces/default/deployments/sleeper/scale --request PATCH --header 'Content-Type: application/merge-patch+json' \
  --data '{"spec":{"replicas":0}}' >/dev/null
wait_for "$pods?labelSelector=app%3Dsleeper" '"items":[]'
expect_response "a service at zero, through a Gateway" "served by sleeper-" fetch "http://$(field $gateway value):8080/"

say "naru deploy samples/expenses"
# `make samples` has built the program, with whichever toolchain this host has. It is put where cargo would have put it.
install -D "$samples/expenses.wasm" "$work/target/wasm32-wasip2/release/expenses.wasm"
url=$(CARGO_TARGET_DIR=$work/target "$naru" deploy --no-build "$here/samples/expenses")
echo "$url"
# Older versions of curl do not resolve names below .localhost.
expenses() { curl -sS --noproxy '*' --max-time 10 --connect-to ::127.0.0.1: "$url$1" "${@:2}"; }
title() { expenses / | grep -o '<title>.*'; }
# The import takes a moment, and so does the application's start after that of the cluster.
totals() {
  local deadline=$((SECONDS + 120)) response
  until response=$(expenses /api/overview 2>&1) && [[ $response = *'"state":"imported"'* ]]; do
    ((SECONDS < deadline)) || { echo "nothing was imported: $response" >&2; exit 1; }
    sleep 0.2
  done
  grep -o '"categories":[^]]*]' <<<"$response"
}
expect_response "its page" "<title>Expenses" title
expect_response "an upload" "will be imported" expenses /api/statements/ --upload-file "$here/samples/expenses/public/example.csv"
expect_response "the queue has imported it into SQLite" '"Home","cents":71135' totals
"$naru" queue ls --app expenses

say "a counter that replicas share"
wait_for_replicas default counter 2
counters="$pods?labelSelector=app%3Dcounter"
count() { fetch "http://$(field "$counters" podIP "$1"):8080/"; }
expect_response "one replica" "Visit number 1," count 1
expect_response "the other replica" "Visit number 2," count 2
echo "restarting the cluster"
stop_cluster
start_cluster >/dev/null
# For a moment, the pod's status may still have its old address.
count_again() { count 1 2>/dev/null || count 1 2>/dev/null || count 1; }
wait_for_replicas default counter 2
expect_response "after a restart of the whole cluster" "Visit number 3," count_again
expect_response "... which the expenses have survived, too" '"Home","cents":71135' totals

say "the demo is over; stopping the cluster"
echo "To use the application in a browser: $naru dev $here/samples/expenses"
