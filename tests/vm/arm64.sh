#!/usr/bin/env bash
# Follows pages of the tutorial on an emulated arm64 host with Debian's kernel. The host has no connection to anything.
# Needs root on Debian 12, for any processor. Its clock counts instructions, so other work on this host causes no timeouts.
# usage: arm64.sh NARU-FOR-ARM64 HELLO.WASM
set -euo pipefail
naru=${1:?naru binary for arm64} hello=${2:?the sample hello.wasm}
here=$(cd "$(dirname "$0")" && pwd -P)
"$here/../../tools/setup.sh" vm-arm64

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
sources=$(ls /etc/apt/sources.list.d/debian.sources /etc/apt/sources.list 2>/dev/null | head -n 1 || true)
# The packages are only unpacked, which runs none of their programs.
mmdebstrap --quiet --mode=root --variant=extract --arch=arm64 \
  --include=linux-image-cloud-arm64,busybox-static,bash,coreutils,util-linux,curl,kubernetes-client bookworm "$root" "$sources"
install "$naru" "$root/usr/bin/naru"
install -d -o 1000 "$root/home/reader"
install -m 644 "$hello" "$root/home/reader/hello.wasm"
install -m 644 "$here/follow.sh" "$here"/../../docs/tutorial/{getting-started,kubectl}.md "$root/home/reader"
echo '127.0.0.1 localhost vm' >"$root/etc/hosts"
install /dev/stdin "$root/init" <<'INIT'
#!/bin/bash
export PATH=/usr/bin:/bin HOME=/home/reader
busybox mount -t proc proc /proc
busybox mount -t sysfs sysfs /sys
busybox hostname vm
busybox ip link set lo up
cd && setpriv --reuid 1000 --regid 1000 --clear-groups bash follow.sh ./*.md && echo 'all pages have passed'
busybox poweroff -f
INIT
mke2fs -q -t ext4 -d "$root" "$work/disk" 8G >/dev/null

# The kernel has the driver for NVMe built in, and so needs no initial RAM disk.
timeout "${VM_SECONDS:-7200}" qemu-system-aarch64 -machine virt -cpu neoverse-n1 -icount shift=0 -m 2G -nodefaults -display none -no-reboot \
  -kernel "$root"/boot/vmlinuz-* -append 'root=/dev/nvme0n1 rootwait rw init=/init console=ttyAMA0 quiet panic=-1 mitigations=off' \
  -drive "file=$work/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=disk \
  -serial stdio </dev/null | tee "$work/output"
grep -q '^all pages have passed' "$work/output"
