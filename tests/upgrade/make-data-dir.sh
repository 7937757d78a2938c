#!/usr/bin/env bash
# Has a build of Naru write a small data directory, and packs it as data-dir-NAME.tar.gz beside this script. The test
# `upgrade::data_directories_of_earlier_builds_are_opened` starts a cluster on each such file. Add one for each release.
#
# The keys in the file protect nothing. Its certificates may expire: a cluster replaces those when it starts.
# Needs root, for namespaces that keep the host's name, addresses and paths out of the file.
# usage: make-data-dir.sh NAME NARU HELLO.WASM KUBECTL
set -euo pipefail
name=${1:?the tag of the release, or format-N before the first one}
naru=$(realpath "${2:?naru binary}") hello=$(realpath "${3:?the sample hello.wasm}") kubectl=$(realpath "${4:?kubectl}")
here=$(cd "$(dirname "$0")" && pwd -P)
if [ $$ != 1 ]; then
  exec unshare --net --uts --mount --pid --fork --kill-child --mount-proc "$0" "$@"
fi
ip link set lo up
hostname example
mount -t tmpfs tmpfs /srv
mount -t tmpfs tmpfs /dev/shm
[ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
export HOME=/srv KUBECONFIG=/srv/naru/kubeconfig NARU_LOG_DIR=/srv/log
cd /srv
cp "$hello" hello.wasm

"$naru" up --detach --data-dir naru --network loopback --kubelet-dir kubelet
"$kubectl" create configmap settings --from-literal=colour=amber
"$kubectl" create secret generic password --from-literal=password=birch
"$kubectl" create --filename "$here/../charts/shop/crds/coupons.yaml"
"$kubectl" wait --for=condition=Established --filename "$here/../charts/shop/crds/coupons.yaml"
"$kubectl" create --filename - <<<'{"apiVersion": "shop.example.com/v1", "kind": "Coupon", "metadata": {"name": "spring"}, "spec": {"percent": 10}}'
# Enough writes for a checkpoint, so that the objects above are in that, and the following ones in the log.
head -c 900000 /dev/zero | tr '\0' x >filler
until [ -e naru/server/store/state.redb ]; do
  "$kubectl" create configmap filler --from-file=filler >/dev/null
  "$kubectl" delete configmap filler >/dev/null
done
"$naru" kv put tree cedar --store default
"$naru" deploy hello.wasm --name hello
"$naru" down --data-dir naru

# Compiled modules only fit one processor, the records of logs are absolute links, and a store makes its reserve again.
rm -r naru/naru.log naru/nodes/*/{log-records,runtime.log,runtime/modules,runtime/runtime.pid} naru/server/store/{,keyvalue/}reserve
# This setting is an absolute path outside the data directory.
sed -i /^kubelet-dir/d naru/settings.toml
tar --create --directory naru --sort=name --owner=0 --group=0 --numeric-owner . |
  gzip -9 --no-name >"$here/data-dir-$name.tar.gz"
