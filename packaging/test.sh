#!/usr/bin/env bash
# Installs each package with its usual tool, serves a request with the naru that it has installed, and removes it again.
# usage: test.sh DIR, with the packages of dist.sh; or test.sh HELLO.WASM NARU, which packs them first
#
# The .deb is only unpacked here: tests/vm installs it under systemd.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd -P)
PATH=$PATH:/usr/sbin
is_root() { [ "$(id -u)" = 0 ]; }
if is_root && [ -z "${NARU_OWN_NAMESPACES:-}" ]; then
  # No process or mount outlives the test, and no installer reaches a registry.
  NARU_OWN_NAMESPACES=1 exec unshare --net --pid --mount-proc --kill-child "$0" "$@"
fi
! is_root || ip link set lo up

work=$(mktemp -d)
clean_up() {
  jobs -p | xargs -r kill 2>/dev/null || true
  wait
  umount --recursive "$work/buildah/overlay" 2>/dev/null || true
  rm -rf "$work"
}
trap clean_up EXIT
chmod 755 "$work"
umask 022
if [ $# = 2 ]; then
  dist=$work/dist
  COMPRESS=no "$here/dist.sh" "$1" "$dist" "$2" >/dev/null
else
  dist=$(cd "${1:?directory with the packages}" && pwd -P)
fi
# Version managers find their Python in the real home directory.
python=$(python3 -c 'import sys; print(sys.executable)')
cd "$work"
mkdir home run
export HOME=$work/home XDG_RUNTIME_DIR=$work/run
unset PREFIX DESTDIR XDG_DATA_HOME KUBECONFIG

fail() {
  echo "packaging: $format: $*" >&2
  exit 1
}

skip() { # what the current format needs
  [ -n "${NARU_SKIPPED:-}" ] && [ "${CI:-}" != true ] || fail "the test needs $1"
  printf 'needs %s\tpackaging %s\n' "$1" "$format" >>"$NARU_SKIPPED"
}

# Runs a `naru run` of hello.wasm, requests the URL that it prints, and stops it as a service manager would.
serves() {
  : >log
  "$@" >log 2>&1 </dev/null &
  local pid=$! deadline=$((SECONDS + 120)) url
  until url=$(grep -om 1 'http://[^ ]*' log); do
    kill -0 $pid 2>/dev/null && ((SECONDS < deadline)) || fail "naru run prints no URL: $(cat log)"
    sleep 0.1
  done
  [[ $(curl --silent --show-error --max-time 60 --noproxy '*' "$url") = 'Hello from WebAssembly'* ]] || fail "$url does not greet: $(cat log)"
  kill $pid
  wait $pid || fail "naru run exits with $? after SIGTERM: $(cat log)"
}

# As `serves`, for an installed command. It runs without root, which finds files with wrong permissions.
command_serves() { # naru, hello.wasm
  local as_user=(env HOME="$work/user" XDG_RUNTIME_DIR="$work/user" TMPDIR="$work/user")
  mkdir user
  if is_root; then
    chown 65534:65534 user
    as_user+=(setpriv --reuid 65534 --regid 65534 --clear-groups)
  fi
  serves "${as_user[@]}" "$1" run "$2"
  rm -rf user
}

is_empty() {
  local left
  left=$(find "$@" ! -type d)
  [ -z "$left" ] || fail "its removal leaves $left"
}

test_tarball() {
  mkdir package
  tar -C package --strip-components 1 -xzf "$dist"/naru-*-linux.tar.gz
  cp package/hello.wasm .
  package/install.sh >/dev/null
  [[ $(readelf --sections "$HOME/.local/bin/naru") != *.symtab* ]] || fail 'the binary is not stripped'
  command_serves "$HOME/.local/bin/naru" hello.wasm
  bash -c '
    . "$HOME/.local/share/bash-completion/completions/naru"
    COMP_WORDS=(naru comp) COMP_CWORD=1
    _naru naru comp naru
    [ "${COMPREPLY[*]}" = completion ]
  ' || fail 'bash does not complete'
  diff -r "$here/monitoring" "$HOME/.local/share/naru/monitoring"
  if command -v systemd-analyze >/dev/null; then
    systemd-analyze --user verify "$HOME"/.local/share/systemd/user/*.service
  fi
  package/install.sh uninstall >/dev/null
  is_empty home
  rm -r package
}

test_wheel() {
  "$python" -m venv --without-pip venv
  local pip=("$python" -m pip --quiet --disable-pip-version-check --no-cache-dir --python venv/bin/python)
  "${pip[@]}" install --no-index --find-links "$dist" naru-cli
  command_serves venv/bin/naru hello.wasm
  "${pip[@]}" uninstall --yes naru-cli
  is_empty venv -ipath '*naru*'
}

test_npm() {
  command -v npm >/dev/null || { skip 'the program npm'; return; }
  local npm=(npm --global --prefix "$work/npm" --cache "$work/npm-cache" --offline --loglevel error --no-fund --no-audit)
  "${npm[@]}" install "$dist"/naru-[0-9]*.tgz >/dev/null
  [[ $(npm/bin/naru version 2>&1) = *'with the binary is missing'* ]] || fail 'the command does not miss its binary'
  "${npm[@]}" install "$dist"/naru-*.tgz >/dev/null
  command_serves npm/bin/naru hello.wasm
  "${npm[@]}" uninstall naru naru-linux-{x64,arm64} >/dev/null
  is_empty npm
  rm -r npm-cache
}

test_deb() {
  [ -e /etc/debian_version ] || { skip 'Debian or Ubuntu'; return; }
  dpkg-deb --raw-extract "$dist"/naru_*.deb deb
  (cd deb && md5sum --quiet --check DEBIAN/md5sums)
  grep -q '^ExecStart=/usr/bin/naru ' deb/usr/lib/systemd/system/naru-node.service || fail 'the unit starts another binary'
  deb/usr/bin/naru version >/dev/null
  rm -r deb
}

test_image() {
  [ -e /etc/debian_version ] && is_root && hash buildah skopeo runc 2>/dev/null ||
    { skip 'root, buildah, skopeo and runc on Debian or Ubuntu'; return; }
  local buildah=(buildah --storage-driver overlay --root "$work/buildah" --runroot "$work/run/buildah")
  local archive=("$dist"/naru-*-image.tar) container
  # The files come from the OCI layout, and the settings from Docker's manifest.
  container=$("${buildah[@]}" from --quiet "oci-archive:${archive[0]}")
  mkdir bundle
  runc spec --bundle bundle
  skopeo inspect --config "docker-archive:${archive[0]}" |
    "$python" "$here/image_bundle.py" bundle/config.json "$("${buildah[@]}" mount "$container")" run /usr/share/naru/hello.wasm
  serves runc --root "$work/run/runc" run --bundle bundle "naru-packaging-${work##*.}"
}

(cd "$dist" && sha256sum --quiet --check ./*.sha256)
for format in tarball wheel npm deb image; do
  began=$SECONDS
  "test_$format"
  echo "packaging: $format took $((SECONDS - began)) s"
done
