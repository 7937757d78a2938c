#!/usr/bin/env bash
# Runs every benchmark on the release binary, beside its peers where there are any.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${NARU_TOOLS:-$HOME/.cache/naru/tools}
target=${CARGO_TARGET_DIR:-$PWD/target}
export NARU_BIN=$target/dist/naru NARU_TOOLS=$tools NARU_SAMPLES=$PWD/build/samples
# Always the same packages: with others, cargo would choose other features and rebuild most of the workspace.
packages=(-p naru -p naru-store -p naru-scheduler -p naru-apiserver -p naru-tests)
# The last four print their tables only. docs/concepts/decisions/raft-log.md explains the decision based on raft_log.
benches=(startup deployment applications api http gateway wake workers linux members keyvalue data raft_log scheduler fairness admission)
cargo build --locked --profile dist "${packages[@]}" --bins "${benches[@]/#/--bench=}"
for bench in "${benches[@]}"; do
  echo "== $bench"
  cargo bench --locked --profile dist "${packages[@]}" --bench "$bench"
done
