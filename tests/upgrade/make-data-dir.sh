#!/usr/bin/env bash
# Has a release of Naru write a small data directory and a snapshot, and packs them into the directory NAME beside this
# script. The tests in `resilience::upgrade` start a cluster on each. Add a directory for each release, and change none.
#
# The keys in the files protect nothing. Their certificates may expire: a cluster replaces those when it starts.
# Needs root, for namespaces that keep the host's name, addresses and paths out of the files.
# usage: make-data-dir.sh NAME NARU EXPENSES.WASM KUBECTL
set -euo pipefail
name=${1:?the tag or commit of the release}
naru=$(realpath "${2:?naru binary}") expenses=$(realpath "${3:?the sample expenses.wasm}") kubectl=$(realpath "${4:?kubectl}")
here=$(cd "$(dirname "$0")" && pwd -P)
if [ $$ != 1 ]; then
  exec unshare --net --uts --mount --pid --fork --kill-child --mount-proc "$0" "$@"
fi
ip link set lo up
hostname example
mount -t tmpfs tmpfs /srv
mount -t tmpfs tmpfs /dev/shm
[ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
# The module names the source files of its dependencies. Their directory is overwritten with as many bytes.
SOURCES=${CARGO_HOME:-$HOME/.cargo}/registry/src perl -0777 -pe 's{\Q$ENV{SOURCES}\E/[^/]+}{"_" x length $&}ge' "$expenses" >/srv/expenses.wasm
export HOME=/srv KUBECONFIG=/srv/naru/kubeconfig NARU_LOG_DIR=/srv/log
cd /srv
cp -r "$here/../../samples/expenses/migrations" .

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

"$naru" deploy expenses.wasm --name expenses --migrations migrations
"$kubectl" patch application expenses --type=merge --patch '{"spec": {"queues": [{"name": "imports"}]}}'
"$kubectl" wait --for=create queue/expenses.imports
curl --silent --fail-with-body --noproxy '*' --upload-file filler http://expenses.localhost:8800/api/statements/large.csv
"$naru" db sql --app expenses "CREATE TABLE trees (name TEXT); INSERT INTO trees VALUES ('elm')"
"$kubectl" create --filename - <<<'{"apiVersion": "naru.dev/v1alpha1", "kind": "Queue", "metadata": {"name": "mail"}, "spec": {"target": {"service": "expenses"}, "suspend": true}}'
"$naru" queue send mail fir
# Only the first release could keep databases in a claim. This application has no pod, since a volume has an absolute path.
if "$kubectl" explain application.spec.storage.sqlite >/dev/null 2>&1; then
  "$kubectl" create --filename - <<<'{"apiVersion": "naru.dev/v1alpha1", "kind": "Application", "metadata": {"name": "ledger"}, "spec": {"image": "ledger", "replicas": 0, "storage": {"sqlite": true}}}'
  "$kubectl" wait --for=create persistentvolumeclaim/ledger-data
fi
"$naru" snapshot save snapshot
"$naru" down --data-dir naru

# The server is killed after a last write, which is then only in the data store's log.
cp naru/settings.toml .
mkfifo output
"$naru" server --data-dir naru >output &
exec 3<output
grep --quiet 'is ready' <&3
"$naru" db sql --app expenses "INSERT INTO trees VALUES ('oak')"
kill -KILL $!
wait || true

# Compiled modules only fit one processor, the records of logs are absolute links, and a store makes its reserve again.
rm -rf naru/naru.log naru/nodes/*/{log-records,runtime.log,runtime/modules,runtime/runtime.pid} naru/server/store/{,keyvalue/,data/}reserve
# This setting is an absolute path outside the data directory.
sed /^kubelet-dir/d settings.toml >naru/settings.toml
mkdir -p "$here/$name"
tar --create --directory naru --sort=name --owner=0 --group=0 --numeric-owner . | gzip -9 --no-name >"$here/$name/data-dir.tar.gz"
gzip -9 --no-name <snapshot >"$here/$name/snapshot.gz"
