#!/usr/bin/env bash
# Builds the OCI runtime youki for its test, as DIR/youki/bin/youki. Debian has no package of it.
set -euo pipefail
out=${1:?directory}/youki
version=0.7.0
[ "$(cat "$out/.version" 2>/dev/null)" != $version ] || exit 0

pkg-config --exists libseccomp 2>/dev/null || { echo "setup: youki is not built: it needs pkg-config and libseccomp" >&2; exit 0; }
echo "building youki $version, which takes a few minutes"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Without optimisation, which would take much longer than the test.
CARGO_TARGET_DIR=$work CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=false \
  cargo install --quiet --force --locked --version $version --features v1,v2,seccomp --root "$out" youki
echo $version >"$out/.version"
