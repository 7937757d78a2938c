#!/usr/bin/env bash
# Runs `make demo` and `make test` on a minimal Debian that has only make and Rust: as root, and as a user without sudo. That user
# must be stopped with one command, and pass once root has run it. Needs root on Debian.
# usage: fresh-host.sh [MAKE-ARGUMENT...]
#
# The minimal system borrows this host's Rust. To save an hour for each user, it also borrows the target directory and the samples,
# unless FRESH_HOST_COLD=1. All of these are overlays: nothing on this host changes.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck disable=SC1091
. /etc/os-release
if [ "$(id -u) $ID" != "0 debian" ]; then
  echo "fresh-host: needs root on Debian, because the minimal system gets this host's release and mirror" >&2
  # tools/gate.sh lists what was skipped.
  [ -n "${NARU_SKIPPED:-}" ] || exit 1
  printf 'needs root on Debian\tfresh-host\n' >>"$NARU_SKIPPED"
  exit
fi
minimal=${NARU_TOOLS:?}/minimal-$VERSION_CODENAME

if [ -z "${FRESH_HOST_USER:-}" ]; then
  tools/setup.sh fresh-host
  if [ ! -d "$minimal" ]; then
    echo "fresh-host: installing Debian $VERSION_CODENAME"
    sources=/etc/apt/sources.list.d/debian.sources
    [ -e $sources ] || sources=/etc/apt/sources.list
    mkdir -p "$NARU_TOOLS"
    rm -rf "$minimal.new"
    mmdebstrap --quiet --mode=root --variant=minbase --include=make "$VERSION_CODENAME" "$minimal.new" $sources
    mv "$minimal.new" "$minimal"
  fi
  work=$(mktemp -d --tmpdir=/var/tmp)
  trap 'rm -rf "$work"' EXIT
  for user in ${FRESH_HOST_USERS:-newcomer root}; do
    mkdir "$work/$user"
    # No process or mount outlives a trial.
    FRESH_HOST_USER=$user FRESH_HOST_DIR=$work/$user unshare --pid --mount-proc --kill-child tests/setup/fresh-host.sh "$@"
    rm -rf "${work:?}/$user"
  done
  exit
fi

user=$FRESH_HOST_USER root=$FRESH_HOST_DIR/root
cargo_home=${CARGO_HOME:-$HOME/.cargo} rustup_home=${RUSTUP_HOME:-$HOME/.rustup}
wasm_cache=${WASM_TOOLCHAIN_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/wasm-toolchain}

say() { printf '\nfresh-host: %s: %s\n' "$user" "$*"; }
fail() { say "FAILED: $*" >&2 && exit 1; }

# A copy, because an overlay cannot hold the overlays of Linux containers.
cp -a "$minimal" "$root"
mount --bind "$root" "$root"
cp -L /etc/hosts /etc/resolv.conf "$root/etc"
chmod 755 "$root/root"
[ "$user" = root ] || chroot "$root" /usr/sbin/useradd --create-home "$user"
owner=$(chroot "$root" id -u "$user")

# Cargo rebuilds what has moved, so each directory keeps its path. With metacopy, a new owner does not copy a file's content.
borrow() {
  local layer
  [ -d "$1" ] || return 0
  layer=$(mktemp -d --tmpdir="$FRESH_HOST_DIR")
  mkdir -p "$layer"/{upper,work} "$root$1"
  mount -t overlay overlay -o "lowerdir=$1,upperdir=$layer/upper,workdir=$layer/work,metacopy=on" "$root$1"
  # Rust's documentation and the sources of crates are most of the files, and only have to be readable.
  [ "$user" = root ] ||
    find "$root$1" -path '*/share/doc' -prune -o \( ! -path '*/registry/src/*/*' -o ! -perm -o=r \) -exec chown -h "$owner" {} +
}
borrow "$rustup_home"
borrow "$cargo_home"
[[ $PWD = "${CARGO_TARGET_DIR:?}"/* ]] || borrow "$PWD"
[[ $CARGO_TARGET_DIR = "$PWD"/* ]] || borrow "$CARGO_TARGET_DIR"
variables=("PATH=$cargo_home/bin:/usr/local/bin:/usr/bin:/bin" "CARGO_HOME=$cargo_home" "RUSTUP_HOME=$rustup_home" LANG=C.UTF-8)
rm -f "$root$cargo_home/bin/cargo-nextest"
if [ -n "${FRESH_HOST_COLD:-}" ]; then
  rm -rf "$root$PWD/build"
  variables+=(CARGO_TARGET_DIR=/var/tmp/target)
else
  borrow "$wasm_cache"
  variables+=("CARGO_TARGET_DIR=$CARGO_TARGET_DIR")
  [ ! -d "$wasm_cache" ] || variables+=("WASM_TOOLCHAIN_CACHE=$wasm_cache")
fi

# The minimal system reaches the network as this host does: through its proxy, with its CAs, or not at all.
for name in {http,https,no}_proxy {HTTP,HTTPS,NO}_PROXY; do
  [ -z "${!name:-}" ] || variables+=("$name=${!name}")
done
if [ -n "${SSL_CERT_FILE:-}" ]; then
  cp "$SSL_CERT_FILE" "$root/etc/host-cas.pem"
  variables+=({SSL_CERT_FILE,CURL_CA_BUNDLE,MAMBA_SSL_VERIFY,CARGO_HTTP_CAINFO}"=/etc/host-cas.pem")
fi
if ! curl --silent --head --connect-timeout 10 https://dl.k8s.io >/dev/null && command -v micromamba >/dev/null; then
  say "the makers of kubectl cannot be reached, so micromamba is borrowed too"
  cp "$(command -v micromamba)" "$root/usr/local/bin"
fi

# Not chroot: below one, Linux refuses user namespaces, and runc its own change of root.
checkout=$PWD
mount --rbind /dev "$root/dev"
mount --rbind /sys "$root/sys"
mount -t proc proc "$root/proc"
cd "$root"
pivot_root . mnt
hash -r
umount --lazy /mnt
cd "$checkout"

as() { # user, command
  local home=/home/$1
  [ "$1" != root ] || home=/root
  setpriv --reuid "$1" --regid "$1" --clear-groups env -i HOME="$home" "${variables[@]}" "${@:2}" </dev/null
}
enabled_services() { find /etc/systemd /etc/rc?.d -type l ! -name 'K*' | sort; }
services_before=$(enabled_services)

# Both stop first, because the packages for one may be enough for the other.
[ "$user" = root ] || for target in demo test; do
  began=$SECONDS stopped=/tmp/stopped-$target
  ! as "$user" make "$target" "$@" >"$stopped" 2>&1 || fail "make $target passes without its packages"
  cat "$stopped"
  ! grep -q Compiling "$stopped" || fail "make $target builds before it stops"
  [ "$(grep -c 'Run this as root' "$stopped")" = 1 ] || fail "make $target does not print one command"
  say "make $target has stopped after $((SECONDS - began)) s"
done

for target in demo test; do
  if [ "$user" != root ]; then
    say "root runs the command for make $target"
    command=$(sed -n '/Run this as root/{n;p}' "/tmp/stopped-$target")
    as root PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive sh -c "$command" >/dev/null
  fi
  as "$user" make "$target" "$@" || fail "make $target"
  for program in pip3 kubectl npm sudo; do
    ! as root sh -c "command -v $program" || fail "make $target has installed $program"
  done
  [ "$(enabled_services)" = "$services_before" ] || fail "make $target leaves services enabled: $(enabled_services)"
  say "make $target has passed"
done
