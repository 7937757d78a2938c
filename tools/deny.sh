#!/usr/bin/env bash
# Checks the dependencies against deny.toml, and against the RustSec advisories.
# Without their database it fails, except in tools/gate.sh, which lists the check as skipped.
set -euo pipefail
cd "$(dirname "$0")/.."
deny=${NARU_TOOLS:?}/cargo-deny/bin/cargo-deny

"$deny" --locked check licenses bans sources
if [ -z "${NARU_SKIPPED:-}" ] || timeout 60 "$deny" fetch db >/dev/null 2>&1; then
  "$deny" --locked check advisories
else
  printf 'needs the RustSec database, which could not be fetched\tcargo deny check advisories\n' >>"$NARU_SKIPPED"
fi
