#!/usr/bin/env bash
# Makes a simulated host of tests/src/hosts.rs look as if Naru's .deb were installed, for the guides that operators follow.
# The host has no systemd, so bin/ has stand-ins for systemctl and apt. tests/vm runs the real ones.
# usage: set-up.sh NARU HELLO.WASM KUBECTL; HOME is the host's own directory
set -euo pipefail
naru=${1:?naru binary} hello=${2:?the sample hello.wasm} kubectl=${3:?kubectl}
here=$(cd "$(dirname "$0")" && pwd -P)
# The mounts below would hide the directories of a real host.
[[ $HOME = */naru-host-* ]] || { echo "set-up: this is no simulated host" >&2 && exit 1; }

cd
for dir in /var/lib /var/log /var/backups; do
  mkdir -p $dir "layers$dir"
  mount --bind "layers$dir" $dir
done
for dir in /etc /usr/share; do
  mkdir -p "layers$dir"/{upper,work}
  mount -t overlay overlay -o "lowerdir=$dir,upperdir=$HOME/layers$dir/upper,workdir=$HOME/layers$dir/work" $dir
done
mount -t tmpfs tmpfs /run
install -m 600 "$here/../../packaging/debian/naru.env" /etc
install -D -m 644 "$hello" /usr/share/naru/hello.wasm

mkdir bin
ln -s "$naru" bin/naru
ln -s "$kubectl" bin/kubectl
touch naru_next.deb
# The test finds the node's pods and its log here.
ln -s "layers/var/lib/naru/nodes/$(uname -n)" node
printf 'export PATH=%q\n' "$HOME/bin:$here/bin:$PATH" >.shell
