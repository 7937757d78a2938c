#!/usr/bin/env bash
# Brings the programs that test `naru runtime` as others use it into a directory: Kubernetes' kubelet, criu, checkpointctl and runsc.
# A program that cannot be fetched is named here, and its test is skipped.
set -euo pipefail
out=${1:?directory}
kubelet=1.34.3
# The criu of older releases does not run on new kernels, and they have no checkpointctl. With their runsc, reads of blocking
# sockets fail now and then.
debian=trixie
mkdir -p "$out/checkpoints" "$out/gvisor"

if [ ! -x "$out/kubelet" ]; then
  if command -v micromamba >/dev/null; then
    echo "fetching the kubelet $kubelet"
    micromamba create --yes --quiet --prefix "$out/kubernetes" --channel conda-forge "kubernetes-node=$kubelet" >/dev/null
    ln -sf kubernetes/bin/kubelet "$out/kubelet"
  else
    echo "setup: please install micromamba, or put a kubelet (1.34 or newer) at $out/kubelet" >&2
  fi
fi

[ ! -x "$out/checkpoints/checkpointctl" ] || [ ! -x "$out/gvisor/runsc" ] || exit 0
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 2>/dev/null | grep -m1 '/debian/$' || true)
if [ -z "$mirror" ]; then
  echo "setup: please put criu (4.1 or newer) and checkpointctl into $out/checkpoints, and runsc into $out/gvisor" >&2
  exit 0
fi
# They are unpacked with their own libraries, and nothing is installed: apt works on an empty system of its own.
echo "fetching criu, checkpointctl and runsc of Debian $debian"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists,archives}/partial
touch "$work/status"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $debian main" >"$work/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$work/lists"
  -o "Dir::State::Status=$work/status" -o "Dir::Cache=$work" -o "APT::Sandbox::User=$(id -un)")
"${apt[@]}" update
"${apt[@]}" install --download-only --no-install-recommends criu checkpointctl runsc >/dev/null
root=$out/checkpoints/root
for package in "$work"/archives/*.deb; do
  dpkg --extract "$package" "$root"
done
mv "$root/usr/bin/runsc" "$out/gvisor/runsc"
libraries=$(echo "$root"/usr/lib/*-linux-gnu)
for program in sbin/criu bin/checkpointctl; do
  printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' "$(echo "$libraries"/ld-linux*)" "$libraries" \
    "$root/usr/$program" >"$out/checkpoints/${program#*/}"
  chmod +x "$out/checkpoints/${program#*/}"
done
