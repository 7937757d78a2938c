#!/usr/bin/env bash
# The checks of WireGuard, which checks.sh reads. Two network namespaces are hosts on one segment, which leads nowhere else.
# Each has a private address and a public one.

on() { nsenter "--net=/run/netns/$1" "${@:2}"; }
on_amber() { on amber env KUBECONFIG=/srv/amber/kubeconfig "$@"; }
kubectl() { on_amber kubectl "$@"; }

connect_hosts() {
  local host number=0
  ip netns add amber && ip netns add birch && ip link add eth0 netns amber type veth peer name eth0 netns birch || return
  for host in amber birch; do
    number=$((number + 1))
    on $host sh -ec "ip link set lo up; ip link set eth0 up
      ip address add 192.168.77.$number/24 dev eth0; ip address add 11.0.0.$number/24 dev eth0" || return
  done
}

start_on() { # host, unit, arguments of naru
  systemd-run --quiet --collect --unit "naru-$2" --property Type=notify --property TimeoutStartSec=600 \
    --property KillMode=process --property Delegate=yes --property "NetworkNamespacePath=/run/netns/$1" \
    --setenv HOME=/root naru "${@:3}"
}

# Each start has a new unit, because the runtime stays in that of the first.
start_node() { # host, further flags
  start_on "$1" "$1-$SECONDS" node --name "$1" --data-dir "/srv/$1/nodes/$1" --kubelet-dir "/srv/$1/kubelet" --log-dir "/srv/$1/log" \
    --join https://192.168.77.1:6443 --token "$token" "${@:2}"
}

# The settings file would keep the flags of the last start.
restart_birch() { systemctl stop 'naru-birch-*' && rm -f /srv/birch/nodes/birch/settings.toml* && start_node birch "$@"; }
routes_take() { matches "dev $1" on amber ip route get "$web" && matches "dev $1" on birch ip route get "$client"; }
doctor_says() { matches "$1" on amber naru doctor --data-dir /srv/amber; }
fetch() { on amber curl -sSgm 10 "$@"; }

# Calls birch's pods from a Linux pod, from the gateway, from an address of a WebAssembly pod, and from the host.
pods_respond() {
  matches 'Hello.*Hello.*linux.*50000' kubectl exec client -- sh -c \
    "timeout 20 wget -qO- http://hello/ 'http://[$hello6]:8080/' http://web/ && timeout 20 wget -qO- http://web/large | tail -n 1" &&
    matches Hello fetch 192.168.77.1 &&
    matches 'Hello.*linux' fetch --interface "${client%.*}.200" "$hello:8080" "$web" &&
    matches 'Hello.*linux' fetch "$hello:8080" "$web_service" &&
    matches linux fetch --interface 192.168.77.1 "$web"
}

# Writes the packets between the hosts during pods_respond to /tmp/capture.
capture_requests() {
  local status=0
  rm -f /tmp/capture
  nsenter --net=/run/netns/amber tcpdump -Z root -i eth0 --immediate-mode -U -w /tmp/capture &
  until [ -e /tmp/capture ] || ! kill -0 $!; do sleep 1; done
  pods_respond || status=$?
  sleep 1
  kill $! && wait $!
  return $status
}

captured() { tcpdump -nr /tmp/capture "$1" 2>/dev/null; }

check_encryption() { # circumstance
  check "routes lead into WireGuard $1" 90 routes_take wg-10
  check "pods respond $1" 90 capture_requests
  check "the capture has WireGuard's full packets $1" 0 matches 'length 14[0-9][0-9]' captured 'udp port 10272'
  check "the capture has no address of a pod $1" 0 prints_nothing captured 'net 10.0.0.0/8 or net fd00::/8 or udp port 4789'
  check "the capture has no text of a response $1" 0 prints_nothing grep --files-with-matches 'Hello from' /tmp/capture
  check "naru doctor sees the handshake $1" 0 doctor_says 'encryption +ok'
}

start_hosts() {
  check 'two hosts are connected' 0 connect_hosts || return
  check 'a server starts' 0 start_on amber first server --network host --listen 192.168.77.1:6443 --data-dir /srv/amber || return
  token=$(on_amber naru token create | sed -n 's/.*--token //p')
  check 'a node joins' 0 start_node amber || return
  check 'another node joins' 0 start_node birch || return
  on_amber naru image import /usr/share/naru/hello.wasm --name hello:v1 >/dev/null 2>&1
  on_amber naru image import busybox.tar >/dev/null 2>&1
  check 'pods are created on both hosts' 60 kubectl apply --filename hosts.yaml
  check 'they are ready' 400 kubectl wait --for=condition=Ready pod --all --timeout=10s || return
  read -r client hello web <<<"$(field pods '{.items[*].status.podIP}')"
  hello6=$(field pod/hello '{.status.podIPs[1].ip}') web_service=$(field service/web '{.spec.clusterIP}')
}

policy_holds() {
  matches Hello kubectl exec client -- timeout 10 wget -qO- http://hello/ &&
    ! kubectl exec client -- timeout 5 wget -qO- http://web/
}

leftovers() { on "$1" sh -c 'ip link; nft list tables; ip route show table all' | grep -E 'wg-|vxlan|naru|proto 110'; }

two_hosts() {
  local token client hello hello6 web web_service
  start_hosts || return
  check 'private addresses get direct routes' 60 routes_take eth0
  check 'pods respond on them' 90 capture_requests
  check 'a capture shows their cleartext' 0 grep --files-with-matches 'Hello from' /tmp/capture

  check 'a node restarts with --wireguard' 0 restart_birch --wireguard || return
  check 'its routes change' 90 routes_take wg-10 || return
  check "the gateway's next request does not hang in an old connection" 0 matches Hello fetch 192.168.77.1
  check_encryption 'with the flag'
  on birch nft flush ruleset
  check 'the rules against cleartext return after a firewall reload' 60 matches 'table inet wg-' on birch nft list tables

  on amber nft 'add table inet closed; add chain inet closed input { type filter hook input priority 0; }
    add rule inet closed input udp dport 10272 drop'
  rm /srv/birch/nodes/birch/wireguard.key
  check 'a node restarts with a public address and a new key' 0 restart_birch --address 11.0.0.2
  check 'naru doctor reports the closed port' 60 doctor_says 'no handshake from 11.0.0.2.*UDP port 10272'
  check 'naru status reports it' 120 matches 'no handshake from 11.0.0.2' on_amber naru status --all-namespaces
  on amber nft delete table inet closed
  # shellcheck disable=SC2016 # The inner shell expands it.
  on birch sh -c 'for from in 192.168.77.1 11.0.0.1 10.0.0.0/8 fd6e:6172:7500::/96; do ufw allow from $from; done
    ufw --force enable' >/dev/null
  check_encryption 'by default, behind ufw'

  kubectl apply --filename - >/dev/null <<<'{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
    "metadata": {"name": "closed"}, "spec": {"podSelector": {"matchLabels": {"app": "web"}}}}'
  check 'a NetworkPolicy holds across WireGuard' 60 policy_holds
  check 'naru down stops a node' 0 on birch naru down --data-dir /srv/birch
  check 'it leaves no interface, rule or route' 0 prints_nothing leftovers birch
}
