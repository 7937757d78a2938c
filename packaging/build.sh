#!/usr/bin/env bash
# Builds a release binary that runs on every Linux with glibc 2.31 (2020) or newer, and prints its path.
# A linker takes the C library of its own host; Zig's knows those of all versions.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${NARU_TOOLS:-$HOME/.cache/naru/tools}
glibc=$(packaging/glibc.sh)
target=$(rustc -vV | sed -n 's/^host: //p')
tools/setup.sh dist zig >&2
export PATH=$tools/zig/bin:$PATH PYTHONPATH=$tools/zig
# The binary embeds its build date. Crates with C code take it as an input, so another commit rebuilds most crates unless it is fixed.
# Builds of one commit can differ between hosts, so compare digests before you rely on another build's `make release-check`.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
# jemalloc would take this host's page size, and abort on Arm kernels with larger pages. 2^16 bytes is the largest.
[[ $target != aarch64-* ]] || export JEMALLOC_SYS_WITH_LG_PAGE=16
# It would also take the width of addresses from this host's processor. Linux gives wider ones only to programs that ask for them.
export JEMALLOC_SYS_WITH_LG_VADDR=48
cargo zigbuild --locked --profile dist -p naru --target "$target.$glibc" >&2
naru=${CARGO_TARGET_DIR:-$PWD/target}/$target/dist/naru
needed=$(packaging/glibc.sh "$naru")
[ "$needed" = "$glibc" ] || {
  echo "build: $naru needs glibc $needed" >&2
  exit 1
}
echo "$naru"
