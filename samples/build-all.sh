#!/usr/bin/env bash
# Builds every sample into the directory given (default: build/samples at the top of the checkout).
# With --guests after the directory, builds the guests of the tests instead; with --story-guests, only those of `make test`.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd -P)
out=${1:-$here/../build/samples}
mkdir -p "$out"

build() { # name, crate directory, flag of build-wasm.sh (or nothing), further inputs; in $workspace
  local file=$out/$1.wasm
  # Nothing to do unless the sources, their workspace or the compiler have changed.
  local inputs
  inputs=$(cd "$here" && {
    rustc -V
    find "$2" "${@:4}" $workspace/Cargo.* build-wasm.sh -type f -not -path '*/target/*' -exec sha256sum {} +
  } | sort | sha256sum)
  if [ -s "$file" ] && [ "$(cat "$out/$1.inputs" 2>/dev/null)" = "$inputs" ]; then
    return
  fi
  echo "building sample $1"
  "$here/build-wasm.sh" "$here/$2" ${3:-} -o "$file.new" >"$out/$1.log" 2>&1 || { tail -30 "$out/$1.log" >&2; exit 1; }
  mv "$file.new" "$file"
  echo "$inputs" >"$out/$1.inputs"
}

if [[ ${2:-} = --guests || ${2:-} = --story-guests ]]; then
  guests=../wasi-shim/tests/guests
  workspace=$guests/spin
  build guest-spin5 $workspace/spin5 '' $guests/script
  [ "$2" = --guests ] || exit 0

  workspace=$guests
  for name in command02 command03 front relay service02 service03; do
    build guest-$name $guests/$name --component
  done
  build guest-wasmcloud $guests/wasmcloud --http $guests/script ../wasi-shim/storage/wit
  build guest-messenger $guests/messenger --http $guests/script $guests/wasmcloud
  workspace=$guests/spin
  build guest-cart $workspace/cart --component
  build guest-spin5-redis $workspace/spin5-redis
  build guest-spin7 $workspace/spin7 --http $guests/script
  build guest-spin7-redis $workspace/spin7-redis --component
  workspace=$guests/legacy
  build guest-spin1 $workspace/spin1 '' $guests/script
  build guest-spin2 $workspace/spin2 '' $guests/script
  exit
fi

workspace=.
build counter counter --http
build expenses expenses --http
build hello hello --http
build hello-p3 hello-p3 --http
build websocket websocket --http
build worker worker
build worker-component worker --component
