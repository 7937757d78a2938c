#!/usr/bin/env bash
# Builds the version that `make soak` upgrades from, once, as TOOLS/naru-previous. NARU_PREVIOUS_BIN names a binary to use instead.
# usage: previous-build.sh TOOLS
set -euo pipefail
# The last release.
revision=03ab1f60
root=$(cd "$(dirname "$0")/.." && pwd -P)
out=${1:?directory}/naru-previous
[ -z "${NARU_PREVIOUS_BIN:-}" ] || exit 0
[ ! -x "$out" ] || [ "$(cat "$out.version" 2>/dev/null)" != "$revision" ] || exit 0

if ! git -C "$root" cat-file -e "$revision^{commit}" 2>/dev/null; then
  echo "previous-build: this checkout lacks the commit $revision; run \`git fetch --unshallow\`, or set NARU_PREVIOUS_BIN" >&2
  exit 1
fi
echo "building Naru at $revision, which takes about half an hour of CPU time, once"
# The directory stays after a failure or an interruption, so that the next attempt goes on from there.
work=$out-$revision
mkdir -p "$work"
git -C "$root" archive "$revision" | tar -x -C "$work"
# A newer compiler has lints that the release could not know.
sed -i 's/= "deny"/= "warn"/' "$work/Cargo.toml"
# The upgrade depends on its formats and protocols, not on its speed: a development build takes a third of the time.
(cd "$work" && CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
  cargo build --locked --no-default-features --workspace --bins --examples)
mv "$work/target/debug/naru" "$out"
echo "$revision" >"$out.version"
rm -rf "$work"
