#!/usr/bin/env bash
# Installs SeaweedFS, the S3 server of the blob store's test, as DIR/seaweedfs/bin/weed. Debian has no package of it.
set -euo pipefail
out=${1:?directory}/seaweedfs
version=4.18
[ "$(cat "$out/.version" 2>/dev/null)" != $version ] || exit 0

command -v micromamba >/dev/null || { echo "setup: SeaweedFS is not installed: it needs micromamba" >&2; exit 0; }
echo "fetching SeaweedFS $version"
rm -rf "$out"
micromamba create --quiet --yes --prefix "$out" --override-channels --channel conda-forge "seaweedfs=$version" >/dev/null
echo $version >"$out/.version"
