#!/usr/bin/env bash
# Runs the fuzz targets of tests/fuzz. Corpora, logs and failing inputs are kept in build/fuzz.
# usage: fuzz.sh SECONDS [TARGET...]
set -euo pipefail
cd "$(dirname "$0")/.."
seconds=${1:?seconds for each target}
shift
targets=("$@")
[ $# -gt 0 ] || mapfile -t targets < <(basename --suffix=.rs tests/fuzz/targets/*.rs)
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:?}/fuzz
out=$PWD/build/fuzz

cp Cargo.lock tests/fuzz/ # The versions that Naru ships.
# The flags of `cargo fuzz`, without a sanitizer: the parsers are safe Rust. With --target, build scripts and macros do not get them.
flags=(--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-simplifycfg-branch-fold-threshold=0
  -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares,stack-depth})
host=$(rustc -vV | sed -n 's/^host: //p')
RUSTFLAGS=${flags[*]} cargo build --manifest-path tests/fuzz/Cargo.toml --target "$host" "${targets[@]/#/--bin=}"
python3 tests/fuzz/seeds.py "$out/corpus"
binaries=$CARGO_TARGET_DIR/$host/debug

# Unpacking layers and volumes needs root, and looks for ways out of its directory: the rest of the root file system is read-only for it.
confined() {
  mkdir -p "$out/tmp"
  # shellcheck disable=SC2016,SC2046
  TMPDIR=$out/tmp unshare --mount $([ "$(id -u)" = 0 ] || echo --map-root-user) sh -c \
    'mount --bind "$0" "$0" && mount -t tmpfs tmpfs "$0/tmp" && mount -o remount,bind,ro / && exec "$@"' "$out" "$@"
}

status=0
for target in "${targets[@]}"; do
  echo "fuzzing $target for $seconds s"
  command=("$binaries/$target" "$out/corpus/$target" -max_total_time="$seconds" -timeout=25 -artifact_prefix="$out/$target-")
  [[ $target != layer && $target != volume ]] || command=(confined "${command[@]}")
  if "${command[@]}" >"$out/$target.log" 2>&1; then
    grep DONE "$out/$target.log"
  else
    grep -v '^#' "$out/$target.log" | tail -n 20
    echo "$target failed. To repeat it: $binaries/$target FILE"
    status=1
  fi
done
exit $status
