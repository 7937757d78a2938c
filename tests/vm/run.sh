#!/usr/bin/env bash
# Installs Naru's .deb on an emulated Debian server with systemd, udev, cgroup v2 and firewalls, and runs checks.sh there.
# The server has no connection to anything. Needs root on Debian for x86-64, but no KVM.
# Its clock counts instructions, so a slow or busy host causes no timeouts in it.
# usage: run.sh NARU HELLO.WASM TOOLS; with VM_CHECKS=package, one short boot tries only the package, and with hosts only WireGuard
set -euo pipefail
naru=${1:?naru binary} hello=${2:?the sample hello.wasm} tools=${3:?the directory with kubectl}
here=$(cd "$(dirname "$0")" && pwd -P)
. /etc/os-release
if [ "$(id -u) $ID $(uname -m)" != "0 debian x86_64" ]; then
  echo "vm-test: needs root on Debian for x86-64, because the server gets this host's release and binary" >&2
  # tools/gate.sh lists what was skipped.
  [ -n "${NARU_SKIPPED:-}" ] || exit 1
  printf 'root on Debian for x86-64\tvm-test\n' >>"$NARU_SKIPPED"
  exit
fi
"$here/../../tools/setup.sh" vm

packages=systemd-sysv,systemd-resolved,udev,dbus,kmod,linux-image-cloud-amd64,apparmor,iproute2,procps,curl
packages+=,runc,nftables,iptables,conntrack,ufw,firewalld,tcpdump
root=$tools/vm-$VERSION_CODENAME
if [ "$(cat "$root/.packages" 2>/dev/null)" != "$packages" ]; then
  echo "vm-test: installing Debian $VERSION_CODENAME, which takes some minutes"
  rm -rf "$root"
  sources=$(ls /etc/apt/sources.list.d/debian.sources /etc/apt/sources.list 2>/dev/null | head -n 1 || true)
  mmdebstrap --quiet --mode=root --variant=minbase --include="$packages" "$VERSION_CODENAME" "$root" "$sources"
  echo "$packages" >"$root/.packages"
fi

work=$(mktemp -d)
trap 'rm -rf "$work" "$root/test"' EXIT
rm -rf "$root/test"
mv "$(FORMATS=deb COMPRESS=no "$here/../../packaging/dist.sh" "$hello" "$root/test" "$naru")" "$root/test/naru.deb"
cp -L "$here"/{checks,hosts}.sh "$here"/*.yaml "$tools/kubectl" "$root/test"
"$here/../../samples/build-linux.sh" "$root/test" busybox >/dev/null

echo vm >"$root/etc/hostname"
echo '127.0.0.1 localhost vm' >"$root/etc/hosts"
printf '[Match]\nName=en*\n[Network]\nAddress=10.0.2.15/24\n' >"$root/etc/systemd/network/wired.network"
cat >"$root/etc/systemd/system/checks.service" <<UNIT
[Unit]
Wants=network-online.target
After=network-online.target naru-node.service
[Service]
User=root
WorkingDirectory=/test
OOMScoreAdjust=-1000
ExecStart=/bin/bash -c 'exec bash checks.sh ${VM_CHECKS:-all} >/dev/ttyS1 2>&1'
[Install]
WantedBy=multi-user.target
UNIT
chroot "$root" systemctl --quiet enable checks systemd-networkd
chroot "$root" systemctl --quiet disable firewalld
mke2fs -q -t ext4 -d "$root" "$work/disk" 8G >/dev/null

# The network card is plugged into a hub that has nothing else. With `norandmaps`, QEMU translates a program's code only once.
unshare --net timeout "${VM_SECONDS:-2400}" qemu-system-x86_64 -accel tcg -icount shift=1,sleep=off -cpu Westmere -smp 1 -m 1536M \
  -nodefaults -display none \
  -kernel "$root"/boot/vmlinuz-* -initrd "$root"/boot/initrd.img-* -append 'root=/dev/vda rw console=ttyS0 mitigations=off norandmaps' \
  -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci \
  -netdev hubport,id=wire,hubid=0 -device virtio-net-pci,netdev=wire,romfile= \
  -serial "file:$work/console" -serial stdio </dev/null | tee "$work/output" || true

if grep -q '^FAILED' "$work/output" || ! grep -q '^all checks have run' "$work/output"; then
  echo "vm-test: failed. The end of the console:" >&2
  tail -n 30 "$work/console" >&2
  exit 1
fi
