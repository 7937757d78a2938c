#!/usr/bin/env bash
# Packs naru_VERSION_ARCH.deb: what install.sh puts into /usr, and the scripts of debian/. dist.sh sets the variables.
set -euo pipefail
here=$(dirname "$0")
. "$here/../archive.sh"

# To dpkg, `~` marks a pre-release.
version=${VERSION/-/\~}
arch=$(architecture amd64 arm64)
depends="libc6 (>= $GLIBC)"
# A release has its own unwinder; other builds use GCC's.
[[ $(objdump -p "$STAGE/naru") != *libgcc_s.so* ]] || depends+=', libgcc-s1'

HOME=/nonexistent DESTDIR=$PWD/root PREFIX=/usr "$STAGE/install.sh"
# Debian's zsh has `site-functions` only below /usr/local.
mv root/usr/share/zsh/{site-functions,vendor-completions}
install -m 644 "$STAGE/hello.wasm" root/usr/share/naru
mkdir -p root/usr/share/doc/naru root/DEBIAN
cat "$STAGE"/{LICENSE,LICENCES-OF-DEPENDENCIES} >root/usr/share/doc/naru/copyright
# The settings can have a join token.
install -D -m 600 "$here/../debian/naru.env" root/etc/naru.env

echo /etc/naru.env >root/DEBIAN/conffiles
install -m 755 "$here"/../debian/{postinst,prerm,postrm} root/DEBIAN
(cd root && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
cat >root/DEBIAN/control <<CONTROL
Package: naru
Version: $version
Architecture: $arch
Maintainer: The Naru authors
Installed-Size: $(find root/usr root/etc -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
Depends: $depends
Recommends: ca-certificates, conntrack, nftables, runc | crun
Section: admin
Priority: optional
Description: $SUMMARY
 Naru serves the Kubernetes API, and runs pods whose containers are WASI
 modules or Linux programs. The services naru-server and naru-node are
 installed, but not started.
CONTROL

# Debian 11 cannot read zstd, which is Ubuntu's default.
[ "$COMPRESS" = yes ] && compression=xz || compression=none
dpkg-deb --root-owner-group -Z$compression --build root "$OUT/naru_${version}_$arch.deb" >/dev/null
