#!/usr/bin/env bash
# Packs a release: naru-VERSION-ARCH-linux.tar.gz, and its checksum beside it.
# usage: dist.sh HELLO.WASM DIR [NARU]; without a binary, it builds one
set -euo pipefail
hello=${1:?the sample hello.wasm} out=${2:?directory for the archive} naru=${3:-}
here=$(cd "$(dirname "$0")" && pwd -P)
[ -n "$naru" ] || naru=$("$here/build.sh")
name=naru-$("$naru" --version | cut -d' ' -f2)-$(uname -m)-linux
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$here/stage.sh" "$naru" "$work/$name"
strip "$work/$name/naru"
install -m 644 "$hello" "$work/$name/hello.wasm"
(cd "$here/.." && "$here/licences.py") >"$work/$name/LICENCES-OF-DEPENDENCIES"

# The same files make the same archive, whoever packs them and when.
date=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct)}
mkdir -p "$out"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$date" -c "$name" |
  gzip -n >"$out/$name.tar.gz"
cd "$out"
sha256sum "$name.tar.gz" >"$name.tar.gz.sha256"
echo "$PWD/$name.tar.gz"
