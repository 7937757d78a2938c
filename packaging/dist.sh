#!/usr/bin/env bash
# Packs a release in each format of formats/, with a checksum beside each file, and prints the files.
# usage: dist.sh HELLO.WASM DIR [NARU]; without a binary, it builds one
#
# FORMATS='deb wheel' chooses formats. COMPRESS=no is for tests, whose binary is three times as large as a release.
# The same inputs make the same packages, whoever packs them and when.
set -euo pipefail
umask 022
hello=${1:?the sample hello.wasm} out=${2:?directory for the packages} naru=${3:-}
here=$(cd "$(dirname "$0")" && pwd -P)

formats=${FORMATS:-tarball wheel npm deb image}
if [ -z "${FORMATS:-}" ] && [ ! -e /etc/debian_version ]; then
  echo "dist: the .deb and the image are left out, because they need Debian or Ubuntu" >&2
  formats='tarball wheel npm'
fi
for format in $formats; do
  [ -e "$here/formats/$format.sh" ] || { echo "dist: no format $format; choose from tarball, wheel, npm, deb and image" >&2; exit 2; }
done
[ -n "$naru" ] || naru=$("$here/build.sh")

mkdir -p "$out"
out=$(cd "$out" && pwd -P)
# Inside the target, so that a package appears there by a rename, or not at all.
work=$(mktemp -d "$out/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT

# What the scripts of the formats get. Each runs in an empty directory, and writes its packages into OUT.
export STAGE=$work/stage OUT=$work/out COMPRESS=${COMPRESS:-yes} SUMMARY='The WebAssembly-first Kubernetes, in one binary'
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct)}
export VERSION ARCH GLIBC
VERSION=$("$naru" --version | cut -d' ' -f2)
ARCH=$(uname -m)
case $ARCH in x86_64 | aarch64) ;; *) echo "dist: packages are for x86_64 and aarch64, not for $ARCH" >&2; exit 1 ;; esac

"$here/stage.sh" "$naru" "$STAGE"
install -m 644 "$hello" "$STAGE/hello.wasm"
(cd "$here/.." && "$here/licences.py") >"$STAGE/LICENCES-OF-DEPENDENCIES"
GLIBC=$("$here/glibc.sh" "$STAGE/naru")

for format in $formats; do
  mkdir "$work/format" "$OUT"
  (cd "$work/format" && "$here/formats/$format.sh" >&2)
  for file in "$OUT"/*; do
    name=${file##*/}
    (cd "$OUT" && sha256sum "$name" >"$name.sha256" && mv "$name" "$name.sha256" "$out")
    echo "$out/$name"
  done
  rm -rf "$work/format" "$OUT"
done
