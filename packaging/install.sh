#!/bin/sh
# Installs the naru that lies beside this script, with its shell completions, systemd units and files for monitoring.
#
#   ./install.sh                              into ~/.local, for you
#   PREFIX=/usr/local ./install.sh            for all users of this host
#   PREFIX=/usr/local ./install.sh uninstall  removes the same files; what clusters have stored stays
#
# DESTDIR=DIR puts everything below DIR, to make a package of it.
set -eu
here=$(cd "$(dirname "$0")" && pwd -P)
prefix=${PREFIX:-$HOME/.local}
case $prefix in /*) ;; *) echo "install: PREFIX must be an absolute path, not $prefix" >&2; exit 2 ;; esac

# systemd reads the units of a user from the home directory, and system units from elsewhere.
case $prefix/ in
  "$HOME"/*) is_own=1 systemctl="systemctl --user" units=share/systemd/user data=%h/.naru ;;
  *) is_own='' systemctl=systemctl units=lib/systemd/system data=/var/lib/naru ;;
esac

# Each line: a file beside this script, and its path below the prefix.
files="naru bin/naru
completions/naru.bash share/bash-completion/completions/naru
completions/naru.fish share/fish/vendor_completions.d/naru.fish
completions/_naru share/zsh/site-functions/_naru
monitoring/alerts.yml share/naru/monitoring/alerts.yml
monitoring/dashboard.json share/naru/monitoring/dashboard.json
monitoring/prometheus.yml share/naru/monitoring/prometheus.yml
monitoring/rbac.yaml share/naru/monitoring/rbac.yaml
naru-server.service $units/naru-server.service
naru-node.service $units/naru-node.service"

# With other prefixes, systemd has to be told where the units are.
case $prefix in
  "$HOME/.local" | /usr | /usr/local) services="naru-server naru-node" ;;
  *) services="$prefix/$units/naru-server.service $prefix/$units/naru-node.service" ;;
esac

# The nearest directory that exists tells whether this needs root.
root=${DESTDIR:-}$prefix
parent=$root
while [ ! -e "$parent" ]; do parent=$(dirname "$parent"); done
sudo=
if [ ! -w "$parent" ]; then
  echo "install: only root can write to $parent"
  sudo=sudo
fi

install_files() {
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  while read -r from to; do
    mode=644 source=$here/$from
    case $from in
      naru) mode=755 ;;
      *.service)
        sed "s|@BIN_DIR@|$prefix/bin|; s|@DATA_DIR@|$data|g" "$source" >"$work/$from"
        source=$work/$from
        ;;
    esac
    $sudo install -D -m $mode "$source" "$root/$to"
  done <<L
$files
L
}

# A node's runtime and containers outlive its agent.
stop_containers() {
  if [ -n "$is_own" ]; then
    settings=${XDG_CONFIG_HOME:-$HOME/.config}/naru.env default=$HOME/.naru
  else
    settings=/etc/naru.env default=$data
  fi
  chosen=$($sudo sed -n 's/^NARU_DATA_DIR=//p' "$settings" 2>/dev/null | tail -n 1 | tr -d '"')
  $sudo test -d "${chosen:-$default}/nodes" || return 0
  $sudo "$root/bin/naru" down --data-dir "${chosen:-$default}/nodes/$(uname -n)" >/dev/null || true
}

uninstall_files() {
  for unit in naru-node.service naru-server.service; do
    # Another installation may have units of the same name.
    path=$($systemctl show --property FragmentPath --value $unit 2>/dev/null) || continue
    if [ -n "$path" ] && [ "$(readlink -f "$path")" = "$(readlink -f "$root/$units/$unit")" ]; then
      $sudo $systemctl disable --now $unit
      [ $unit != naru-node.service ] || stop_containers
    fi
  done
  echo "$files" | while read -r _ to; do $sudo rm -f "$root/$to"; done
}

say_what_is_next() {
  echo "$("$prefix/bin/naru" --version) is installed in $prefix. Next:"
  case :$PATH: in *:"$prefix/bin":*) ;; *) echo "  export PATH=$prefix/bin:\$PATH" ;; esac
  case $is_own${SHELL:-} in
    1*/zsh) echo "  fpath+=($prefix/share/zsh/site-functions)  # in ~/.zshrc before compinit, for completions" ;;
  esac
  cat <<L
  naru run FILE.wasm   runs a program, in a cluster of its own if there is none
  naru up              runs a cluster until Ctrl-C
To keep a cluster in the background:
  $systemctl daemon-reload
  $systemctl enable --now $services
  export KUBECONFIG=$(echo $data | sed "s|%h|$HOME|")/kubeconfig
L
}

case ${1:-install} in
  install)
    install_files
    [ -n "${DESTDIR:-}" ] || say_what_is_next
    ;;
  uninstall)
    [ -e "$root/bin/naru" ] && result="is removed from" || result="was not installed in"
    uninstall_files
    echo "naru $result $root"
    ;;
  *) echo "usage: install.sh [uninstall]" >&2; exit 2 ;;
esac
