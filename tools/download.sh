#!/usr/bin/env bash
# Downloads pinned programs into a directory: kubectl-1.33, kubectl-1.34 (also as kubectl) and helm, or with --nextest, cargo-nextest.
# They are their makers' builds. A host that cannot reach the makers gets the same versions from conda-forge, if it has micromamba.
# usage: download.sh DIR [--nextest]
set -euo pipefail
out=${1:?directory}
mkdir -p "$out"
work=$(mktemp -d "$out/.download.XXXXXX")
trap 'rm -rf "$work"' EXIT

stop() { echo "setup: $*" >&2 && exit 1; }

case $(uname -m) in
  x86_64) arch=amd64 ;;
  aarch64) arch=arm64 ;;
  *) stop "the programs for tests are pinned for x86_64 and aarch64, not for $(uname -m)" ;;
esac

declare -A sha256=(
  [cargo-nextest-0.9.132-amd64]=e22f14ecaff5519dbfe521e8717d64e9989648bddc23eb1f71bb0053518a52e7
  [cargo-nextest-0.9.132-arm64]=592db3fa3d3ee62f109dc149554811eb8ecdc68e1514be5af79986b1560e2e0d
  [kubectl-1.33.4-amd64]=c2ba72c115d524b72aaee9aab8df8b876e1596889d2f3f27d68405262ce86ca1
  [kubectl-1.33.4-arm64]=76cd7a2aa59571519b68c3943521404cbce55dafb7d8866f8d0ea2995b396eef
  [kubectl-1.34.3-amd64]=ab60ca5f0fd60c1eb81b52909e67060e3ba0bd27e55a8ac147cbc2172ff14212
  [kubectl-1.34.3-arm64]=46913a7aa0327f6cc2e1cc2775d53c4a2af5e52f7fd8dacbfbfd098e757f19e9
  [helm-4.2.0-amd64]=97dbeb971be4ac4b27e3839976d9564c0fb35c6f3b1da89dd1e292d236af4096
  [helm-4.2.0-arm64]=1f8de130dfbd04de64978e7b852a7a547be1404956a366608276d2520b678670
)

fetch() { # file in the directory, program, version
  local file=$out/$1 program=$2 version=$3 url package member found
  [ ! -x "$file" ] || [ "$(cat "$out/.$1.version" 2>/dev/null)" != "$version" ] || return 0
  echo "fetching $program $version"
  case $program in
    kubectl) url=https://dl.k8s.io/release/v$version/bin/linux/$arch/kubectl package=kubernetes-client ;;
    helm) url=https://get.helm.sh/helm-v$version-linux-$arch.tar.gz package=kubernetes-helm member=linux-$arch/helm ;;
    cargo-nextest)
      url=https://github.com/nextest-rs/nextest/releases/download/$program-$version/$program-$version-$(uname -m)-unknown-linux-gnu.tar.gz
      package=$program member=$program
      ;;
  esac
  if curl --fail --silent --show-error --location --connect-timeout 10 --output "$work/download" "$url" 2>"$work/error"; then
    read -r found _ < <(sha256sum "$work/download")
    [ "$found" = "${sha256[$program-$version-$arch]}" ] || stop "$url has the checksum $found, not the pinned one"
    case $url in
      *.tar.gz) tar -xzOf "$work/download" "$member" >"$work/program" ;;
      *) mv "$work/download" "$work/program" ;;
    esac
  elif command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --no-deps --prefix "$work/$1" --override-channels --channel conda-forge "$package=$version" >"$work/error" 2>&1 ||
      stop "cannot download $url, and micromamba cannot get $package $version from conda-forge either: $(cat "$work/error")"
    cp "$work/$1/bin/$program" "$work/program"
  else
    stop "cannot download $url, and there is no micromamba to get it from conda-forge: $(cat "$work/error")"
  fi
  chmod 755 "$work/program"
  mv "$work/program" "$file"
  echo "$version" >"$out/.$1.version"
}

if [ "${2:-}" = --nextest ]; then
  fetch cargo-nextest cargo-nextest 0.9.132
  exit
fi
fetch kubectl-1.33 kubectl 1.33.4
fetch kubectl-1.34 kubectl 1.34.3
fetch helm helm 4.2.0
ln -sf kubectl-1.34 "$out/kubectl"
