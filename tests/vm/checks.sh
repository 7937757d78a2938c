#!/usr/bin/env bash
# Runs at each boot of the server of run.sh, beside the .deb, kubectl and a Linux image.
# usage: checks.sh all|package|hosts
export PATH=/test:$PATH KUBECONFIG=/var/lib/naru/kubeconfig

check() { # name, seconds, command: the command must succeed within that time.
  local began=$SECONDS
  until "${@:3}" >/tmp/output 2>&1; do
    if ((SECONDS - began >= $2)); then
      echo "FAILED: $1"
      tail -n 15 /tmp/output
      journalctl --boot --lines 15 --no-pager --output cat --unit 'naru-*'
      kubectl get events --field-selector type=Warning --request-timeout 20s | tail -n 15
      return 1
    fi
    sleep 5
  done
  echo "ok: $1 ($((SECONDS - began)) s)"
}

matches() { # extended regular expression, command
  local output
  output=$("${@:2}" 2>&1)
  echo "$output"
  [[ $output =~ $1 ]]
}

field() { kubectl get "$1" --output "jsonpath=$2"; }
start() { kubectl apply --filename pods.yaml --selector "step=$1"; }
are_ready() { kubectl wait --for=condition=Ready pod --selector step=first --timeout=10s; }
restarts() { kubectl get pods --selector step=first --output 'jsonpath={..restartCount}'; }
firewall_warnings() { kubectl get events --field-selector reason=FirewallBlocksPods --output 'jsonpath={..message}'; }
has_rules() { matches 'table inet naru' nft list tables; }

# Calls the wasm and the Linux Service: from a Linux pod by name, and from the host by address.
services_respond() {
  # shellcheck disable=SC2046 # Each address is an argument.
  matches 'Hello.*linux' kubectl exec db -- timeout 10 wget -qO- http://hello/ http://web/ &&
    matches 'Hello.*linux' curl -sSm 10 $(kubectl get service hello web --output 'jsonpath={..clusterIP}')
}

worker_process() { ps --format uid=,cgroup:200= --pid "$(pgrep --full '^naru worker.*is_shared.:false')"; }
worker_responds() { matches Hello curl -sSm 10 "$(field pod/isolated '{.status.podIP}'):8080"; }

tenant_process() { pgrep --exact --full 'sleep 86400'; }
tenant_reaches_itself() { matches Hello kubectl exec --namespace shop client -- timeout 10 wget -qO- http://own/; }

# The host connects to each address in /tmp/closed, and the tenant's Linux container to none.
tenant_is_confined() {
  local pid address
  pid=$(tenant_process) || return
  while read -r address; do
    timeout 10 bash -c ": </dev/tcp/$address" &&
      nsenter --target "$pid" --net bash -xc "! timeout 3 bash -c ': </dev/tcp/$address'" || return
  done </tmp/closed
}

check_tenant() { # circumstance
  check "the tenant reaches its own Service $1" 60 tenant_reaches_itself
  check "the tenant reaches no neighbour and no program of the host $1" 0 tenant_is_confined
}

start_tenant() {
  check 'a tenant is created' 0 naru tenant create shop --allow-linux
  check "the tenant's pods are created" 60 kubectl apply --namespace shop --filename tenant.yaml
  check "the tenant's pods are ready" 300 kubectl wait --namespace shop --for=condition=Ready pod --all --timeout=10s
  check "the tenant's worker has a CPU limit" 30 grep -rx --include cpu.max '150000 100000' /sys/fs/cgroup/naru/workers
  systemd-run --quiet systemd-socket-activate --listen 9200 --accept /bin/true
  printf '%s\n' 10.0.2.15/9200 "$(field pod/hello '{.status.podIP}')/8080" "$(field pod/web '{.status.podIP}')/80" >/tmp/closed
  check_tenant 'without a firewall'
}

# Without nft, the runtime cannot restore its rules.
withhold_rules() {
  mv /usr/sbin/nft /usr/sbin/nft.hidden
  nft.hidden flush ruleset
  check 'the loss of all rules opens nothing to the tenant' 0 tenant_is_confined
  check 'the rules were gone meanwhile' 0 prints_nothing grep naru <(nft.hidden list tables)
  mv /usr/sbin/nft.hidden /usr/sbin/nft
  check 'the rules return with nft' 60 has_rules
}

units_are_clean() {
  ! journalctl --boot --no-pager --unit 'naru-*' | grep -E 'Failed with result|Scheduled restart' &&
    matches '^active.active$' systemctl is-active naru-server naru-node
}

# Runs the commands of the node's warning about this firewall.
follow_advice() {
  check "the node reports $1" 90 matches "$1 keeps Linux pods" firewall_warnings
  local advice
  advice=$(kubectl get events --field-selector reason=FirewallBlocksPods --output 'jsonpath={range .items[*]}{.message}{"\n"}{end}')
  check "$1 takes the advice" 0 sh -c "$(sed -n "s/^$1 .*run: //p" <<<"$advice" | head -n 1)"
  check "Services respond with $1" 60 services_respond
  check_tenant "with $1"
}

main_pids() { systemctl show --property MainPID --value naru-server naru-node | xargs; }
# shellcheck disable=SC2046 # Each process is an argument.
runs_installed_binary() { matches '^/usr/bin/naru./usr/bin/naru$' readlink $(printf '/proc/%s/exe ' $(main_pids)); }
runtime_process() { cat /var/lib/naru/nodes/vm/runtime/runtime.pid; }
runtime_binary() { readlink "/proc/$(runtime_process)/exe"; }
linux_containers() { kubectl get pods web db --output 'jsonpath={..containerStatuses[*].containerID} {..restartCount}'; }
prints_nothing() { ! "$@" 2>&1 | grep .; }

install_package() {
  check 'the package installs' 0 dpkg --install naru.deb || return
  check 'the installation starts nothing' 0 matches '^0 0$' main_pids
  printf x >>/usr/bin/naru # Makes it another build than that of the upgrade.
  echo 'NARU_NODE_FLAGS=--shutdown-grace-period 70s' >>/etc/naru.env
  check 'the units start' 0 timeout 600 systemctl enable --now naru-server naru-node || return
  check 'the API is ready when the unit is' 0 kubectl get --raw /readyz
  naru image import /usr/share/naru/hello.wasm --name hello:v1 >/dev/null 2>&1
  naru image import busybox.tar >/dev/null 2>&1
  check 'pods are created' 60 start first
  check 'both kinds of pod are ready' 400 are_ready || return
  check 'no unit has failed' 0 units_are_clean
  check 'Services respond' 60 services_respond
  start worker >/dev/null
  check 'a pod in a worker responds' 200 worker_responds
  check 'the worker has its own user and cgroup' 0 matches '^400001 .*/naru/workers/' worker_process || true
}

# To dpkg, installing the same version again is an upgrade: it replaces the files, and runs the same scripts.
upgrade_package() {
  local before
  before=$(linux_containers)
  check 'the package upgrades' 0 dpkg --install naru.deb
  check 'the units run the new binary' 60 runs_installed_binary
  check 'the settings are kept' 0 pgrep --full 'naru node .*--shutdown-grace-period 70s'
  check 'the runtime is replaced' 300 matches '^/usr/bin/naru$' runtime_binary
  check 'an event tells of it' 300 matches Normal kubectl get events --field-selector reason=RuntimeReplaced
  check 'Services respond after the upgrade' 120 services_respond
  check 'the upgrade restarts no Linux container' 0 matches "^$before\$" linux_containers
  check 'no unit has failed in the upgrade' 0 units_are_clean
}

remove_package() {
  check 'the package is removed' 0 dpkg --remove naru
  check 'no process or container is left' 60 prints_nothing pgrep --list-full --full 'naru|httpd|/db/journal'
  check 'no rule is left' 0 prints_nothing grep naru <(nft list tables)
  check 'no XFRM policy is left' 0 prints_nothing ip xfrm policy
  check 'no mount is left' 0 prints_nothing grep -E 'naru|kubelet' /proc/mounts
  check 'the removal keeps the settings' 0 grep -q 70s /etc/naru.env
  check 'the package is purged' 0 dpkg --purge naru
  check 'no file is left' 0 prints_nothing find /etc /usr /var/lib/systemd -iname '*naru*'
  check 'the purge keeps the data' 0 test -d /var/lib/naru/server/store
}

first_boot() {
  install_package || return
  check 'limits are in cgroup v2' 0 matches '67108864.50000 100000' kubectl exec db -- cat /sys/fs/cgroup/{memory,cpu}.max
  start_tenant

  iptables --policy FORWARD DROP
  check "Services respond with Docker's forwarding policy" 30 services_respond
  withhold_rules
  systemctl restart nftables
  check 'the rules return after a firewall reload' 30 has_rules
  check 'Services respond after a firewall reload' 60 services_respond
  ufw --force enable >/dev/null
  follow_advice ufw
  ufw disable >/dev/null
  systemctl start firewalld
  follow_advice firewalld
  systemctl stop firewalld
  systemctl daemon-reload
  systemctl restart systemd-networkd naru-node
  check 'Services respond after restarts of networkd and the agent' 90 services_respond
  check_tenant 'after these restarts'

  start limit >/dev/null
  check 'a pod above its limit is OOMKilled' 180 matches OOMKilled field pod/above-limit '{.status}'
  start pressure >/dev/null
  check "a pod that takes the host's memory is evicted" 400 matches 'Evicted' field pod/unlimited '{.status}'
  check 'Services respond after memory pressure' 90 services_respond
  check 'no other container has restarted' 0 matches '^0 0 0$' restarts
}

second_boot() {
  check 'the database was stopped in order' 0 matches '^hook.term.closed$' cat /srv/db/journal
  check 'the pods run again' 400 matches '^1 1 1$' restarts
  check 'the status has the real exit' 0 matches '^Completed$' field pod/db '{..lastState.terminated.reason}'
  check 'Services respond after a reboot' 120 services_respond
  check 'no unit has failed at boot' 0 units_are_clean
  check 'the tenant runs after a reboot' 120 tenant_reaches_itself
  check 'the tenant is suspended' 0 naru tenant suspend shop
  check "the tenant's container is gone" 0 prints_nothing tenant_process
}

finish() {
  upgrade_package
  remove_package
}

several_hosts() {
  # shellcheck source=/dev/null
  . ./hosts.sh
  check 'the package installs for two hosts' 0 dpkg --install naru.deb && two_hosts
}

if [ "$1" = package ]; then
  install_package && finish
elif [ "$1" = hosts ]; then
  several_hosts
elif [ -e /var/lib/naru ]; then
  second_boot
  finish
  several_hosts
elif first_boot; then
  exec systemctl reboot
fi
echo 'all checks have run'
systemctl poweroff
